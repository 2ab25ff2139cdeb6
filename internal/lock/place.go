package lock

import (
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// On an overloaded key, the head of the Redis queue is always a place whose last waiter is just
// giving up. A grant to it comes too late, and so does the next, and the key serves nobody. So each
// request tells Redis when the last waiter gives up. The place expires then, and for a margin
// before that, a hand-off passes it over in favor of the places behind it.
//
// That costs no request, unless a later waiter inherits the place. Then the next request is sent
// early enough to extend it, or else restores its position.
//
// All times here are real. A wrong one affects only who is next: no lease depends on it.

// The margin must cover one round trip, for the request and the notification. Some grants need a
// second: with replicas, and for a quorum's readers. The rest allows for variation.
const (
	marginRoundTrips = 3
	marginSlack      = 5 * time.Millisecond   // for a busy scheduler
	maxMargin        = 500 * time.Millisecond // inspect.lua relies on this

	// marginDivisor limits the margin to a fraction of the wait.
	marginDivisor = 4
)

// A queue whose overlapping waits last longer than this many waits serves a stream of calls.
const streamWaits = 2

// A waitSpan is the time for which a call may wait. The zero value means no limit.
type waitSpan struct {
	end    time.Time
	length time.Duration
	since  time.Time // when it began or, in a waitLimit, the first of the overlapping waits did
}

// worthExpiring reports whether the place of a queue whose last wait is w should expire.
//
// That of a stream should not: its turn is unlikely to come just as the stream ends, and a grant
// is late if it crosses a request that extends the place. Short waits need more such requests. So
// a wait of less than two margins is a stream once another overlaps it, and one of less than a
// margin is not worth expiring at all.
func (w waitSpan) worthExpiring(margin time.Duration) bool {
	waits := min(w.length/margin, streamWaits)
	return waits > 0 && w.end.Sub(w.since)/waits <= w.length
}

// A waitLimit is a time by which all the waiters of a list give up. To take constant time, it
// remembers the deadlines of those that have left until the list has none with a deadline. A limit
// that is too late can waste one hand-off.
type waitLimit struct {
	limited, unlimited int // numbers of waiters with and without a deadline
	latest             waitSpan
}

func (l *waitLimit) add(w *waiter) {
	switch {
	case w.try: // it takes no place
	case w.span.end.IsZero():
		l.unlimited++
	default:
		if l.limited == 0 {
			l.latest = w.span
		} else if w.span.end.After(l.latest.end) {
			l.latest.end, l.latest.length = w.span.end, w.span.length
		}
		l.limited++
	}
}

func (l *waitLimit) remove(w *waiter) {
	switch {
	case w.try:
	case w.span.end.IsZero():
		l.unlimited--
	default:
		l.limited--
	}
}

// last returns the wait that ends last.
func (l *waitLimit) last() waitSpan {
	if l.unlimited > 0 || l.limited == 0 {
		return waitSpan{}
	}
	return l.latest
}

// lastWaitLocked returns the wait that ends last among the calls that l's place serves.
func (l *Lock) lastWaitLocked() waitSpan { return l.parent.lastWait(l.state.waiters.limit.last()) }

// placeExpiryLocked returns when l's place should expire. A fake clock turns that off, because
// the server's time may follow either that clock or the real one.
func (l *Lock) placeExpiryLocked() protocol.PlaceExpiry {
	wait := l.lastWaitLocked()
	margin := marginRoundTrips*l.cfg.group.latency() + marginSlack
	if !wait.worthExpiring(margin) || l.cfg.group.hasFakeClock() {
		return protocol.PlaceExpiry{}
	}
	margin = min(margin, wait.length/marginDivisor, maxMargin)
	return protocol.PlaceExpiry{End: wait.end, Margin: margin}
}

// placeDelayLocked returns delay, or less if p's next request must correct its place's expiry
// before that. The request is then due one margin before the place is or should be passed over.
func (l *Lock) placeDelayLocked(p *pendingAcquire, delay time.Duration) time.Duration {
	if l.lastWaitLocked().end.Equal(p.expiry.End) { // a slow reply must not cause more requests
		return delay
	}
	wanted := l.placeExpiryLocked()
	for _, e := range [...]protocol.PlaceExpiry{p.expiry, wanted} {
		if !e.End.IsZero() {
			delay = min(delay, delayUntil(e.Leaving().Add(-e.Margin)))
		}
	}
	return delay
}

// delayUntil is time.Until, but positive. In a synctest bubble under the race detector, Go 1.26
// crashes if two goroutines concurrently set timers that are already due.
func delayUntil(t time.Time) time.Duration { return max(time.Until(t), time.Nanosecond) }

// extendPlaceLocked brings the next request forward if a new waiter outlasts the place.
func (l *Lock) extendPlaceLocked() {
	p := l.state.pending
	if p == nil || p.expiry.End.IsZero() || !l.state.waitsInRedis(p) {
		return
	}
	planned := l.cfg.clock.Until(p.retryAt)
	if delay := l.placeDelayLocked(p, planned); delay < planned {
		l.retryAfterLocked(p, delay)
	}
}

// extendPlacesLocked passes the limit of g's waiters on to its places, each of which serves all of
// them. A place is visited once for each of its requests, however many waiters join.
func (g *gate) extendPlacesLocked() {
	limit := g.waiters.limit.last()
	if known := g.lastWait.Load(); known != nil && known.end.Equal(limit.end) {
		return
	}
	g.lastWait.Store(new(limit))
	for p := range g.toExtend {
		p.lock.locked(p.lock.extendPlaceLocked)
	}
	g.toExtend = nil
}

// watchPlaceLocked has the place of p extended when necessary. Its request has just ended.
func (g *gate) watchPlaceLocked(p *permit) {
	if g.toExtend == nil {
		g.toExtend = make(map[*permit]struct{})
	}
	g.toExtend[p] = struct{}{}
	p.lock.locked(p.lock.extendPlaceLocked) // a waiter may have joined since the reply
}

func (p *permit) lastWait(waitSpan) waitSpan { return *p.gate.lastWait.Load() }
