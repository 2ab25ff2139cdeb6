package pace

import "time"

// While the server is behind, a request is sent if its reply would be in time, and one of these
// holds:
//
//  1. Few requests are in flight.
//  2. It fits: the delay that our requests cause stays within what its caller can spare.
//  3. It probes: the latency is steady, so it may not depend on our requests at all.
//
// While the estimate is outdated, a fixed limit takes the place of these: see failover.go.

const (
	// If callers have plenty of time, our requests may add maxOwnDelay to the latency. With more, the
	// program's own commands would pile up in its pool.
	maxOwnDelay = 900 * time.Millisecond

	// Beyond this delay, the limit follows the highest cost.
	waryDelay = maxOwnDelay / 2

	// A server is very slow if the lasting part of others exceeds this. See extraDelay.
	verySlow = 500 * time.Millisecond

	// Our requests count as the cause of at least this share of a latency, because others may only
	// have been a pause.
	leastOwnShare = 0.25

	// While the latency is steady, the limit rises ever faster. After this many periods, it is twice
	// the recent load. With fewer, a server's backlog would grow too far before it shows.
	probePeriods = 24
)

// A Kind says what depends on the reply to a request.
type Kind int8

// The kinds.
const (
	Call       Kind = iota // a caller
	Ballot                 // a caller, and the votes of other servers, which a late reply wastes
	Background             // nothing, so the request must not make the server slow
)

// Admits reports whether a request may be sent after taken others, which InFlight does not count
// yet. Its reply is useful for timeLeft.
func (p *Pace) Admits(kind Kind, timeLeft time.Duration, taken int) bool {
	e := &p.estimate
	switch n := p.InFlight + taken; {
	case p.state == free:
		return true
	case p.IsStalled(): // one more always goes, because the others may only be dialing
		return n < stalledRequests || n == p.stalledWith
	case kind == Background:
		return time.Duration(n)*e.recent().cost() <= e.slowAfter()
	case p.outdated:
		return n < p.outdatedLimit && p.RepliesWithin(timeLeft)
	default:
		hasRoom := n < fewRequests || e.fits(kind, timeLeft, n) || e.probes(n)
		return hasRoom && p.RepliesWithin(timeLeft)
	}
}

// RepliesWithin reports whether a request that is sent now should get its reply within d.
func (p *Pace) RepliesWithin(d time.Duration) bool { return p.Latency() < d }

// fits reports whether n requests in flight leave enough time for one more. In doubt it is sent, so
// the cost is usually the lowest of the last periods.
func (e *estimate) fits(kind Kind, timeLeft time.Duration, n int) bool {
	allowed, own := e.allowedDelay(timeLeft), e.latency()-e.excused()
	if kind == Ballot && e.isMerelyDelayed() && e.excused() < timeLeft {
		// A ballot has only a second, and would time out while the limit waits for a steady latency.
		allowed = max(allowed, risingDelay(e.excused()))
	}
	cost := e.lowestCost()
	switch now, last := e.periods[0], e.periods[1]; {
	case max(now.latency(), last.latency())-e.excused() > waryDelay+e.extraDelay():
		cost = max(now.cost(), last.cost()) // replies lag behind a backlog that may still be growing
	case own > allowed*5/4 || kind == Ballot: // the lowest was too hopeful, or is too risky
		cost = e.recent().cost()
	}
	return e.ownPart(time.Duration(n)*cost) <= allowed
}

// probes reports whether to try more than n requests. The longer the latency has been steady, the
// further they may exceed the recent load.
func (e *estimate) probes(n int) bool {
	recent := e.recent()
	return e.isSteady() && n*recent.requests <= recent.load+recent.load*e.steadyFor/probePeriods
}

// allowedDelay returns how much our requests may add to the latency of one with timeLeft.
func (e *estimate) allowedDelay(timeLeft time.Duration) time.Duration {
	allowed := max(Slack, min((timeLeft-e.excused())/2, e.delayCap()+e.extraDelay()))
	if e.isSteady() && (e.steady-e.others).Abs() <= e.others/16 {
		return max(allowed, risingDelay(e.others))
	}
	return allowed
}

// risingDelay returns what is allowed while others explains the latency. That is more than
// leastOwnShare of it, so the limit rises however tight the deadline.
func risingDelay(others time.Duration) time.Duration { return others * 3 / 4 }

// extraDelay returns what a very slow server adds to maxOwnDelay and waryDelay: a large batch takes
// several turns of its event loop. It adds only one turn, because lasting may still come from a
// pause. A smaller others may well be the backlog of other lock clients, and must not excuse ours.
func (e *estimate) extraDelay() time.Duration {
	if e.lasting() <= verySlow || e.blamesBacklog() {
		return 0
	}
	return e.lasting()
}

// ownPart scales d by the share of the recent latency that our requests have caused.
func (e *estimate) ownPart(d time.Duration) time.Duration {
	others := e.excused()
	if others <= e.slowAfter() {
		// Even a few lock requests can cause that much. If all clients discounted it after a backlog
		// has drained, they would build the next one together.
		others = min(others, e.base)
	}
	share := 1 - float64(others)/float64(max(e.recent().latency(), 1))
	return time.Duration(float64(d) * max(share, leastOwnShare))
}
