package send

import (
	"errors"
	"math"
	"time"
)

// A server that gets more requests than it can run answers them later and later, until no caller is
// left for any reply. So while it is behind, requests wait in the process instead.
//
// One reply proves little: jitter, a dial or a pause may have delayed it, or it may have overtaken
// larger batches. So replies are averaged over periods of about one round trip, and the server is
// behind if two in a row are slow. Its latency is then taken to be proportional to the number of
// requests in flight, and a request is sent if its reply would take half of its caller's time.
//
// The server may also have moved away, and then sending less does not help. Its latency stays
// level, whereas a backlog grows. Such a plateau counts as prompt until the latency changes again.
// The limit keeps the latency level too, so a plateau is only a guess: it lets the limit rise, and
// ends if the latency follows. It does not raise the base, or the clients of an overloaded server
// would get used to each other's backlog.
//
// While replies have stopped, only a few requests are sent. That says nothing about the server's
// speed, so it is behind afterwards only if requests have piled up.
//
// Urgent requests are neither held back nor counted: their number follows that of the grants.

const (
	// A reply is slow if it takes a quarter longer than a round trip, plus slowSlack. That allows
	// for a busy CPU, and for a failover to a nearby region.
	slowSlack = 60 * time.Millisecond

	// targetLatency is what the limit aims for if callers have plenty of time.
	targetLatency = time.Second

	// While the server is behind, a level latency becomes a plateau after this many round trips. A
	// wrong guess makes some replies late, so each guess doubles that number for a while.
	plateauTrips  = 3
	maxDoublings  = 4
	doublingsLast = 30 * time.Second

	// The limit is not lifted until such a plateau has held for this many round trips.
	trialTrips = 6

	// A limit is lifted if no ordinary request has tested it for this long.
	limitLifetime = 2 * time.Second
)

// ErrBehind is the error of a command that was held back until after its Deadline.
var ErrBehind = NotSent(errors.New("not sent, because Redis is too slow to reply in time"))

// A pace limits a queue's ordinary requests in flight. The zero value has no limit.
type pace struct {
	inFlight int
	behind   bool          // there is a limit, until replies would be prompt without it
	base     time.Duration // the least latency, or 0 if unknown
	plateau  time.Duration // a higher one that is taken for distance, or 0

	stalledAt time.Time // when replies were found to have stopped; zero if they have not
	answered  time.Time // when the request with the latest reply was sent

	periodStart       time.Time
	periodSize        int // how many requests were in flight then
	current, previous period

	level      period // where the latency has been since levelSince; zero until the server is slow
	levelSince time.Time
	doublings  int // of plateauTrips
}

// A period has sums over the requests that were answered during it.
type period struct {
	requests int
	waited   time.Duration
	served   int // how many were in flight when each was sent, and had a reply no later
}

func (a period) plus(b period) period {
	return period{
		requests: a.requests + b.requests, waited: a.waited + b.waited, served: a.served + b.served,
	}
}

func (a period) latency() time.Duration { return a.waited / time.Duration(max(a.requests, 1)) }
func (a period) cost() time.Duration    { return a.waited / time.Duration(max(a.served, 1)) }

func (a period) isLevelWith(b period) bool {
	return (a.latency() - b.latency()).Abs() <= a.latency()/6
}

func (p *pace) recent() period { return p.current.plus(p.previous) }

// latency returns the lower latency of the last two periods.
func (p *pace) latency() time.Duration { return min(p.current.latency(), p.previous.latency()) }

// roundTrip returns the latency of the server when it keeps up.
func (p *pace) roundTrip() time.Duration { return max(p.base, p.plateau) }

func (p *pace) slowAfter() time.Duration { return p.roundTrip()*5/4 + slowSlack }

// onReply records the reply to a flight, which is described by r. queued is how many ordinary
// requests are waiting.
func (p *pace) onReply(sent time.Time, r period, queued int) {
	if p.base == 0 || p.periodStart.After(time.Now()) { // as in a later synctest bubble
		*p = pace{inFlight: p.inFlight, base: r.latency(), current: r}
	}
	p.answered = sent
	p.base = min(p.base, r.latency())
	if p.periodIsOver() {
		p.followLevel()
		p.previous, p.current = p.current, period{}
		p.periodStart, p.periodSize = time.Now(), p.inFlight
	}
	p.current = p.current.plus(r)
	if p.latency() < p.plateau/2 {
		p.plateau = 0
	}
	switch recent := p.recent(); {
	case p.level != period{} && p.plateau > 0 && recent.latency() > p.plateau*6/5:
		p.setLevel(recent)
	case p.level != period{} && time.Since(p.levelSince) < trialTrips*p.plateau: // still a guess
	case recent.latency()+time.Duration(queued)*recent.cost() <= p.slowAfter():
		p.onCaughtUp()
	case p.latency() > p.slowAfter() && p.level == period{}:
		p.onSlow(recent)
	}
}

// periodIsOver reports whether the next reply starts a period. That is so once the period has as
// many replies as requests were in flight at its start, or after a pause, which thus makes only one
// period slow.
func (p *pace) periodIsOver() bool {
	return p.current.requests >= p.periodSize ||
		time.Since(p.periodStart) > 2*p.recent().latency()+slowSlack
}

// onSlow decides why two periods were slow. One plateau cannot follow another, because a backlog
// may grow slowly.
func (p *pace) onSlow(recent period) {
	if p.plateau == 0 && p.current.isLevelWith(p.previous) {
		p.behind, p.plateau = false, recent.latency()
		return
	}
	if time.Since(p.levelSince) > doublingsLast {
		p.doublings = 0
	}
	p.behind = true
	p.setLevel(recent)
}

// followLevel begins or ends a plateau while the server is behind. Both periods must be complete.
func (p *pace) followLevel() {
	switch recent := p.recent(); {
	case p.level == period{}:
	case !recent.isLevelWith(p.level):
		p.setLevel(recent)
	case p.plateau == 0 && time.Since(p.levelSince) > plateauTrips*recent.latency()<<p.doublings:
		p.plateau, p.levelSince = recent.latency(), time.Now()
		p.doublings = min(p.doublings+1, maxDoublings)
	}
}

func (p *pace) setLevel(level period) {
	p.level, p.levelSince = level, time.Now()
	p.plateau = 0
}

// onCaughtUp lifts the limit.
func (p *pace) onCaughtUp() { p.behind, p.level = false, period{} }

// onArrival lifts an old limit before a new request is considered. queued is as for onReply.
func (p *pace) onArrival(queued int) {
	isLimited := p.behind || p.isStalled()
	if isLimited && p.inFlight+queued == 0 && time.Since(p.periodStart) > limitLifetime {
		p.onCaughtUp()
		p.stalledAt = time.Time{}
	}
}

// onOverdue records that a request has had no reply for too long.
func (p *pace) onOverdue(sent time.Time) {
	if p.base > 0 && time.Since(sent) > p.slowAfter() && !p.answered.After(sent) && !p.isStalled() {
		p.stalledAt = time.Now()
	}
}

func (p *pace) isStalled() bool { return !p.stalledAt.IsZero() }

// resume ends a stall, because a flight has had a reply or lost its connection. queued is as for
// onReply. If the stall was very short, it was the process that had paused.
func (p *pace) resume(queued int) {
	if p.isStalled() && queued > softLimit && time.Since(p.stalledAt) > slowSlack {
		p.behind = true
	}
	p.stalledAt = time.Time{}
}

// admits reports whether r may be sent, after taken others.
func (p *pace) admits(r *request, taken int) bool {
	n := p.inFlight + taken
	if p.isStalled() {
		return n < softLimit
	}
	if !p.behind {
		return true
	}
	target := p.slowAfter()
	if r.Lane != RepeatedRelease { // repeated releases must not add to the backlog
		target = max(target, min(timeLeft(r.Deadline)/2, targetLatency))
	}
	return p.repliesBy(r.Deadline) && time.Duration(n)*p.recent().cost() <= target
}

// repliesBy reports whether a request that is sent now should get its reply by deadline.
func (p *pace) repliesBy(deadline time.Time) bool { return p.latency() < timeLeft(deadline) }

func timeLeft(deadline time.Time) time.Duration {
	if deadline.IsZero() {
		return math.MaxInt64
	}
	return time.Until(deadline)
}
