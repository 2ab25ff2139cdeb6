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
	extended := b.op.Called.Add(2 * h.slowestRequest())
	if !h.healthyBetween(b.sent, a.op.Granted) {
		extended = never
	}
	return a.sent <= extended && slices.ContainsFunc(h.Ops, func(o *Op) bool {
		earlier := o.Process == b.op.Process && o.Key == b.op.Key && o.Called <= b.op.Called
		return earlier && h.leavingAt(o, b) <= min(extended, a.op.Granted)
	})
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
