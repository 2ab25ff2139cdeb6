// Package pace decides how many requests a client may have in flight to a slow server. It only
// calculates: the caller supplies the counts and the time.
//
// A server that gets more requests than it can run answers them later and later, until no caller is
// left for any reply. So while it is behind, requests wait in the process instead.
//
// Far more often, though, replies are slow because of another program, a hook, a replica or
// distance, and sending less would only fail calls. So a latency is taken to have two parts:
//
//	latency = others + cost × requests in flight
//
// estimate.go measures both. There is no limit until replies are slower than others explains. Then
// our requests may use half of the time that others leaves a caller: see limit.go. failover.go has
// the rules for a new master.
//
// While the server is behind, a client with a large backlog trusts others only once it is
// confirmed. Until then it takes the blame for all of the latency, because the opposite mistake
// would hold up the program's own commands.
//
// A holder's requests are neither held back nor counted: their number follows that of the grants.
//
// # States
//
//		+---------+ ------- 1 ------> +---------------+
//		|  free   |                   |    behind     |
//		+---------+ <------ 2 ------- +---------------+
//		   |   ^                        ^     |   ^
//		   3   4      +------ 5 --------+     3   4
//		   v   |      |                       v   |
//		+---------+   |               +---------------+
//		| stalled | --+               | stalledBehind |
//		+---------+                   +---------------+
//
//	 1. Replies are slower than others explains, and the client is not quiet ([Pace.OnReply]).
//	 2. Replies would be prompt without the limit, or the client is quiet.
//	 3. A reply is overdue, and no later request has had one ([Pace.OnOverdue]).
//	 4. A reply arrives, or a connection is given up ([Pace.Resume]).
//	 5. The same, but requests have piled up meanwhile.
//
// Every state also leads to free once the client has been idle for a while ([Pace.OnArrival]).
package pace

import "time"

// A state says which limit applies.
type state int8

const (
	free   state = iota // none
	behind              // one that follows the latency

	// While replies have stopped, only a few requests are sent. That says nothing about the server's
	// speed, so these two remember the state before.
	stalled
	stalledBehind
)

const (
	// A reply is slow if it takes a quarter longer than a round trip, plus Slack. That allows for a
	// busy CPU, and for a failover to a nearby region.
	Slack = 60 * time.Millisecond

	// fewRequests in flight are not what makes a server slow, unless it has very many clients.
	fewRequests = 3

	// A backlog of our own takes several round trips to add this much to the latency. So a jump of
	// this size is a pause, or a lasting delay.
	minJump = 400 * time.Millisecond

	// largeBacklog requests take a second if the server is throttled to 2 ms for each.
	largeBacklog = 512

	// stalledRequests may be in flight during a stall. If more wait at its end, they have piled up.
	stalledRequests = 4

	// Until there is a limit, the load is at least the number of queued requests, up to this many.
	// Otherwise a client with few open connections would start with a low limit. They have not delayed
	// the reply, so they are added only after it has been used to measure others.
	maxWaitingLoad = 32

	// A limit is lifted if no request has tested it for this long.
	limitLifetime = 2 * time.Second
)

// A Pace limits the requests in flight to one server. The zero value has no limit. It is not safe
// for concurrent use.
type Pace struct {
	InFlight int // the caller keeps this count

	state    state
	estimate estimate
	answered time.Time // no request that was sent before this starts a stall

	outdated      bool // the estimate is of a former master; see OnReadOnly
	outdatedLimit int  // which applies meanwhile

	// These are valid during a stall.
	stalledAt   time.Time // when it was noticed
	stalledWith int       // how many requests were in flight then
}

// IsFree reports whether there is no limit.
func (p *Pace) IsFree() bool { return p.state == free }

// IsBehind reports whether the server was behind when it last replied.
func (p *Pace) IsBehind() bool { return p.state == behind || p.state == stalledBehind }

// IsStalled reports whether replies have stopped.
func (p *Pace) IsStalled() bool { return p.state == stalled || p.state == stalledBehind }

// IsSwamped reports whether the server is far behind, and the client blames its own large backlog.
func (p *Pace) IsSwamped() bool {
	return p.IsBehind() && p.Latency() > waryDelay && p.estimate.blamesBacklog()
}

// Base returns the least latency so far, or 0 if there has been no reply.
func (p *Pace) Base() time.Duration { return p.estimate.base }

// Latency returns how long replies have taken lately.
func (p *Pace) Latency() time.Duration { return p.estimate.latency() }

// SlowAfter returns the latency beyond which a reply is slow.
func (p *Pace) SlowAfter() time.Duration { return p.estimate.slowAfter() }

// IsSlow reports whether replies have been slow lately, for whatever reason.
func (p *Pace) IsSlow() bool { return p.Latency() > p.SlowAfter() }

// RoundTrip returns the latency that the server would have without our requests.
func (p *Pace) RoundTrip(now time.Time) time.Duration {
	e := &p.estimate
	if now.Sub(e.periodStart) > limitLifetime { // the trouble may have ended unseen
		return e.base
	}
	return max(e.base, e.lasting())
}

// A Reply describes the answer to some requests that were sent together.
type Reply struct {
	Sent      time.Time
	Requests  int // at least 1
	Load      int // InFlight when they were sent, which included them
	Overtaken int // how many of those are still in flight
	Queued    int // how many others wait in the process now
}

// load returns how many requests count as the cause of r's latency. Redis takes turns among its
// connections, so a small batch overtakes the large ones of a large backlog. If those counted,
// requests would seem cheap just when there are too many. The result stays above fewRequests, so
// that overtaking does not make the client seem quiet.
func (r Reply) load(backlog int) int {
	if backlog <= largeBacklog {
		return r.Load
	}
	return max(r.Load-r.Overtaken, min(r.Load, fewRequests+1))
}

// OnReply records r. The caller has called [Pace.Resume] for it.
func (p *Pace) OnReply(now time.Time, r Reply) {
	e := &p.estimate
	waited := time.Duration(r.Requests) * max(now.Sub(r.Sent), 1)
	backlog := p.InFlight + r.Queued
	sample := period{requests: r.Requests, waited: waited, load: r.Requests * r.load(backlog)}
	if e.base == 0 || e.periodStart.After(now) { // as in a later synctest bubble
		*p = Pace{InFlight: p.InFlight, estimate: firstEstimate(sample)}
	}
	p.answered = r.Sent
	e.backlog = backlog
	e.add(now, sample, p.InFlight)
	if p.outdated {
		p.outdated = false
		e.firstReply, e.first = now, sample
	}
	if p.state == free {
		e.periods[0].load += r.Requests * max(0, min(r.Queued, maxWaitingLoad)-r.Load)
	}
	p.state = p.stateAfterReply(r.Queued)
}

func (p *Pace) stateAfterReply(queued int) state {
	e := &p.estimate
	switch recent := e.recent(); {
	case p.state == free && e.latency() <= slowBeyond(e.others): // it is as slow without our requests
		return free
	case p.IsSlow() && recent.isLight() && queued <= fewRequests: // the client is quiet
		return free
	case p.IsSlow():
		return behind
	case recent.latency()+time.Duration(queued)*recent.cost() <= e.slowAfter(): // all can be sent
		return free
	}
	return p.state
}

// OnReplyAfterDial replaces OnReply for a request that found no idle connection. Its reply is not
// timed like the rest, because a dial may have delayed it. But it is an upper bound on others, and
// after a pause that has left no connection idle, it may be the only sign that the pause is over.
func (p *Pace) OnReplyAfterDial(now, sent time.Time) {
	p.answered = sent
	p.estimate.others = min(p.estimate.others, now.Sub(sent))
}

// Lift lifts the limit, because replies are slow for a reason that sending less cannot cure.
func (p *Pace) Lift() { p.state = free }

// OnArrival lifts an old limit before a new request is considered. queued others are waiting.
func (p *Pace) OnArrival(now time.Time, queued int) {
	if p.state != free && p.InFlight+queued == 0 && now.Sub(p.estimate.periodStart) > limitLifetime {
		p.state = free
	}
}

// OnOverdue records that a request has had no reply for too long.
func (p *Pace) OnOverdue(now, sent time.Time) {
	if p.IsStalled() || p.Base() == 0 || now.Sub(sent) <= p.SlowAfter() || p.answered.After(sent) {
		return
	}
	p.stalledAt, p.stalledWith = now, p.InFlight
	if p.state == behind {
		p.state = stalledBehind
	} else {
		p.state = stalled
	}
}

// Resume ends a stall, if there is one, because a request has had a reply or lost its connection.
// queued others are waiting. If the stall was very short, it was the process that had paused.
func (p *Pace) Resume(now time.Time, queued int) {
	switch piledUp := queued > stalledRequests && now.Sub(p.stalledAt) > Slack; {
	case p.state == stalledBehind, p.state == stalled && piledUp:
		p.state = behind
	case p.state == stalled:
		p.state = free
	}
}
