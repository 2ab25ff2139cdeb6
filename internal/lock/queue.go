package lock

import (
	"context"
	"iter"
	"time"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/claim"
)

// A queue is where goroutines wait for a key: a *Lock or a *gate.
type queue interface {
	// acquireFast returns a hold if the process has a grant that one more goroutine
	// can use right now, and nil otherwise. It saves allocating a waiter.
	acquireFast(ctx context.Context, mode Mode, opts *CallOptions, scope scope) *Hold

	// refuses reports whether a holder or a waiter in this queue makes a try fail, so that it
	// needs neither a waiter nor a request.
	refuses(mode Mode) bool

	// enqueue adds w to the queue. It reports whether it has also sent a request for w,
	// and waited for it.
	enqueue(ctx context.Context, w *waiter) (sent bool)

	// dequeue removes w from the queue, or reports that it was already served.
	dequeue(w *waiter, why reason) (served bool)

	// unused reports whether nothing is held, awaited or in flight.
	unused() bool
}

// A Parent is the entry of a map that keeps a queue for as long as it is in use.
type Parent interface {
	// DropIfUnused is called after each background event, without the queue's mutex.
	DropIfUnused()
}

// noParent is the Parent of a queue that is in no map.
type noParent struct{}

func (noParent) DropIfUnused() {}

// A waiter is a goroutine's call to lock. The mutex of its queue guards it until it is served.
type waiter struct {
	// The state machine uses only these fields.
	prev, next *waiter
	sentBefore uint64 // how many requests its queue had started when it joined
	mode       Mode
	try        bool // fail rather than wait for other holders, like TryLock
	panics     bool // it cannot return an error, like Lock
	listed     bool // it is in a waiterList

	served  bool // result is final
	blocked bool // at a gate, it has had to wait for more than its first request
	joined  bool // enqueueWith has queued it, and enqueue has yet to do the rest
	scope   scope

	ctx          context.Context
	end          time.Time     // when it gives up, in real time, or zero if unknown
	length       time.Duration // of the wait until then; not set for a try
	opts         *CallOptions
	enclosing    *section      // from which ctx derives, or nil; not set for a try
	wake         chan struct{} // closed when it is served; nil unless it has to sleep
	sends        *claim.Claim  // whose request its goroutine is about to send, or nil
	result       result
	firstRefusal uint64 // number of the first refusal that concerns this call; set when it queues
	observed     observedCall

	// For a try at a gate.
	failAt uint64  // it is busy once gate.grants reaches this: earlier calls took all there was
	permit *permit // its request, if it has one
}

// An observedCall is the part of a waiter that its events need.
type observedCall struct {
	start    *time.Time // nil without observers
	mustWait bool       // the goroutine was woken to emit Waiting; guarded like the waiter
	waiting  bool       // Waiting was emitted
	acquired bool       // Acquired was emitted
}

// A result is the hold that a waiter got, or the reason why it got none.
type result struct {
	hold   *Hold
	path   Path // how it got the hold
	waited bool // for another holder, before it got the hold

	permanent bool            // err ends the wait; of the callers, only Lock retries ErrNotDurable
	err       error           // error of the last request, or nil if the lock is busy
	refusal   busy.Refusal    // who held the lock, if known
	cleanedUp <-chan struct{} // if not nil, closed when the call has left nothing in Redis
}

// serve marks w.result as final, and wakes the goroutine.
func (w *waiter) serve() {
	w.served = true
	if w.wake != nil {
		close(w.wake)
	}
}

// deliver serves w with r.
func (w *waiter) deliver(r result) {
	w.result = r
	w.serve()
}

// foundBusy reports whether an attempt has failed only because the lock was busy.
func (w *waiter) foundBusy() bool { return w.result.err == nil && w.ctx.Err() == nil }

// hasWaitedForHolder reports whether a call that has given up is known to have found the lock busy.
func (r *result) hasWaitedForHolder() bool { return r.waited || !r.refusal.At.IsZero() }

// Answer implements [busy.Try].
func (w *waiter) Answer() (r busy.Refusal, locked bool) {
	if h := w.result.hold; h != nil {
		return h.grant.asRefusal(), true
	}
	return w.result.refusal, false
}

// predates reports whether w was queued before the request with the given number began. If not, a
// refusal of that request may be older than a release that w's caller knows of.
func (w *waiter) predates(request uint64) bool { return w.sentBefore < request }

// markWaiting wakes w's goroutine to emit Waiting, because the events of a call
// run on the caller's goroutine. w must not have been served.
func (w *waiter) markWaiting() {
	if w.opts.observed() && !w.observed.mustWait && w.wake != nil {
		w.observed.mustWait = true
		w.wake <- struct{}{}
	}
}

// reset prepares w to queue again. It keeps the last error and refusal, which
// the call reports if its context is done before the next reply.
func (w *waiter) reset() {
	w.wake = nil
	w.served = false
	w.permit = nil
	w.result.hold = nil
	w.result.permanent = false
	w.result.cleanedUp = nil
}

// A waiterList is a FIFO list that any waiter can leave in constant time. The links
// are in the waiters, so joining allocates nothing. The zero value is empty.
type waiterList struct {
	first, last *waiter
	len         int
	waits       claim.Waits // of those that are not tries
}

func (l *waiterList) push(w *waiter) {
	w.prev = l.last
	w.listed = true
	if l.last == nil {
		l.first = w
	} else {
		l.last.next = w
	}
	l.last = w
	l.len++
	if !w.try {
		l.waits.Add(w.end, w.length)
	}
}

// remove removes w, which must be in l.
func (l *waiterList) remove(w *waiter) {
	if w.prev == nil {
		l.first = w.next
	} else {
		w.prev.next = w.next
	}
	if w.next == nil {
		l.last = w.prev
	} else {
		w.next.prev = w.prev
	}
	w.prev = nil
	w.next = nil
	w.listed = false
	l.len--
	if !w.try {
		l.waits.Remove(w.end)
	}
}

// from yields the waiters after the first skip. The loop must not remove any.
func (l *waiterList) from(skip int) iter.Seq[*waiter] {
	return func(yield func(*waiter) bool) {
		for w := l.at(skip); w != nil; w = w.next {
			if !yield(w) {
				return
			}
		}
	}
}

// at returns the waiter with index i, or nil. It walks from the nearer end, which is where callers
// need it.
func (l *waiterList) at(i int) *waiter {
	if i >= l.len {
		return nil
	}
	if i > l.len/2 {
		w := l.last
		for range l.len - 1 - i {
			w = w.prev
		}
		return w
	}
	w := l.first
	for range i {
		w = w.next
	}
	return w
}
