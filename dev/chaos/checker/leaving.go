package checker

import (
	"slices"
	"time"
)

// The exception to FIFO: a place may be passed over once all of its waiters are leaving, which is
// within a margin of their deadlines. These are the documented limits of that margin.
const (
	marginRequests = 3
	marginSlack    = 5 * time.Millisecond
	marginDivisor  = 4
	maxMargin      = 500 * time.Millisecond
)

// mayPassOver reports whether that exception lets a overtake b.
func (h *History) mayPassOver(a, b *arrival) bool {
	if h.leavingAt(b.op, b) <= a.op.Granted {
		return true
	}
	// b's op may have inherited the place. It waits for a request in flight, and then sends one.
	joined := h.waitBegan(b.op)
	extended := joined.Add(2 * h.slowestRequest())
	if !h.healthyBetween(b.sent, a.op.Granted) {
		extended = never
	}
	return a.sent <= extended && slices.ContainsFunc(h.Ops, func(o *Op) bool {
		earlier := o.Process == b.op.Process && o.Key == b.op.Key && o.Called <= joined
		return earlier && h.leavingAt(o, b) <= min(extended, a.op.Granted)
	})
}

// waitBegan returns the time by which o, a granted op, was waiting for its key. A call for several
// keys waits for one at a time, after it has tried the rest. The history does not say when it got
// each of the earlier ones, so this takes the time at which their previous holders left.
func (h *History) waitBegan(o *Op) Instant {
	if !o.Multi {
		return o.Called
	}
	at := o.Called
	for _, s := range h.Ops {
		sameCall := s.Process == o.Process && s.Goroutine == o.Goroutine && s.Called == o.Called
		if !sameCall || s.Key == o.Key || s.Key > o.Key && !o.Limited { // see package keyed
			continue
		}
		for _, previous := range h.grantsOf(s.Key) {
			if previous.Granted < s.Granted {
				minHold := h.Processes[previous.Process].MinHold
				at = max(at, h.holdEnd(previous), previous.Granted.Add(minHold))
			}
		}
	}
	return min(at, o.Granted).Add(h.slowestRequest())
}

// leavingAt returns the earliest time at which o may be leaving if it waits in the place of b.
func (h *History) leavingAt(o *Op, b *arrival) Instant {
	deadline := o.Called.Add(o.Patience)
	if o.Try || o.Patience == 0 || deadline < b.sent {
		return never
	}
	margin := min(o.Patience/marginDivisor, maxMargin)
	if h.healthyBetween(0, deadline) { // otherwise the client's last request may have been slow
		margin = min(margin, marginRequests*h.slowestRequest()+marginSlack)
	}
	return deadline.Add(-margin - h.positionSlack())
}

// slowestRequest returns how long a request can take without a fault, including its connection.
func (h *History) slowestRequest() time.Duration { return maxHandOff + h.roundTrips(setupTrips) }
