package lock

import "time"

// A Lock has one request in flight, so one that hangs would hold up all later tries. Instead, they
// pass a try's request once it is overdue:
//
//   - The request is abandoned, so if it is granted, the lock is released again.
//   - The first try leaves the queue with it, and queues again when it has ended. The request may
//     be the very reason why the others are refused, and then that try still does the work.
//   - No other request is passed until Redis has replied. In an outage, tries get their error.
//
// A quorum needs none of this, because it never waits for one server. A wait for replicas is slow
// without hanging.

// minOverdue is in real time. It is longer than a party's patience, because a grant may be wasted.
const minOverdue = 100 * time.Millisecond

// mayPassLocked reports whether tries wait behind a request that they may pass.
func (l *Lock) mayPassLocked() bool {
	s := &l.state
	if s.tries < 2 || !s.onlyTries() || s.pending == nil {
		return false
	}
	return s.pending.inFlight && !s.pending.queued && !l.last.passed &&
		l.cfg.Replicas == 0 && !l.cfg.group.onQuorum()
}

// watchOverdueLocked starts the timer after which tries pass the request in flight.
func (l *Lock) watchOverdueLocked() {
	p := l.state.pending
	if !l.mayPassLocked() || p.overdue != nil {
		return
	}
	delay := unresponsiveAfter // a client's first request takes many round trips
	if latency := l.cfg.group.latency(); latency > 0 {
		delay = max(minOverdue, patienceRoundTrips*latency)
	}
	p.overdue = time.AfterFunc(delay, func() {
		l.dispatch(func(do []action) []action { return l.onOverdueLocked(p, do) })
	})
}

// onOverdueLocked lets tries pass p's request, if they still wait for it.
func (l *Lock) onOverdueLocked(p *pendingAcquire, do []action) []action {
	p.overdue = nil
	if l.state.pending != p || !l.mayPassLocked() {
		return do
	}
	first := l.state.waiters.first
	p.passed = true
	p.resume = first.wake
	l.last.passed = true
	return l.state.onAbandoned(p, l.state.onGiveUp(first, do))
}

// endOverdueLocked is called when p's request has ended. It wakes the try that has left the queue
// with it, unless that is sending it inline.
func (p *pendingAcquire) endOverdueLocked() {
	if p.overdue != nil {
		p.overdue.Stop()
		p.overdue = nil
	}
	if p.resume != nil {
		close(p.resume)
	}
}
