package lock

import (
	"context"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/protocol"
)

// This file says why a waiter of a Lock does not have the lock.

func (l *Lock) recordRefusalLocked(r busy.Refusal) {
	l.watchdog.noteHolderLocked(r.Holder)
	l.last.recordRefusal(r)
}

// recordClaimRefusalLocked records that Redis has refused the claim's last request or ballot.
func (l *Lock) recordClaimRefusalLocked(r busy.Refusal) {
	l.last.refusedMode = l.state.claim.mode
	l.last.refusedNumber = l.state.claim.ballot
	l.recordRefusalLocked(r)
}

// firstRefusalLocked returns the number of the first refusal that concerns a new call. The
// last one still does while the process waits because of it.
func (l *Lock) firstRefusalLocked() uint64 {
	if l.claim != nil && l.claim.PositionLocked() > 0 || l.state.checkDelayed {
		return l.last.refusals
	}
	return l.last.refusals + 1
}

// hasWaitedLocked reports whether w, which is about to hold g, has waited for another holder.
func (l *Lock) hasWaitedLocked(w *waiter, g *grant) bool {
	refusals := l.last.refusals
	if g.detached { // limitTurnLocked has just recorded g as a refusal, for the waiters behind w
		refusals--
	}
	return g.path() == ByHandOff || refusals >= w.firstRefusal
}

// wasInTheWayLocked reports whether the waiters have had to wait for the holders of g. Readers wait
// for other readers only if a writer may be waiting too, in another process or in this one.
func (l *Lock) wasInTheWayLocked(g *grant) bool {
	if g.mode != Read || g.watch.hinted {
		return true
	}
	for w := range l.state.waiters.from(0) {
		if w.mode != Read {
			return true
		}
	}
	return false
}

// currentHolderLocked returns the holder as far as this process knows.
func (l *Lock) currentHolderLocked() busy.Refusal {
	if g := l.state.blocker(Read); g != nil {
		return g.asLocalRefusal()
	}
	if g := l.state.grant; g != nil && g.holders > 0 {
		return g.asRefusal()
	}
	return l.last.refusal
}

// explainLocked stores in w.result why w does not have the lock: the holder, or
// the error of the last request. It reports whether either is known.
func (l *Lock) explainLocked(w *waiter) (known bool) {
	r := &w.result
	if g := l.state.blocker(w.mode); g != nil {
		r.err = nil
		r.refusal = g.asLocalRefusal()
		return true
	}
	r.refusal, known, r.err = l.last.explain(w.firstRefusal)
	if l.last.refusals >= w.firstRefusal {
		if r.refusal.Holder == "" { // a grant has cleared it, and w waits behind a writer
			r.refusal = l.currentHolderLocked()
		}
		r.refusal.BehindWriter = r.refusal.BehindWriter || l.state.firstHas(Write)
	}
	return known
}

// explainFailureLocked is explainLocked for a waiter that the state machine has failed.
func (l *Lock) explainFailureLocked(w *waiter) {
	l.explainLocked(w)
	if !w.try { // it fails only on a permanent error, so the holder does not matter
		w.result.err = l.last.err
	}
	w.result.permanent = !w.try || protocol.IsPermanent(w.result.err)
}

// explainGiveUpLocked is explainLocked for a waiter that gives up, perhaps with
// a request in flight. It blames Redis if nothing is known or a reply is overdue.
func (l *Lock) explainGiveUpLocked(w *waiter, why reason) {
	if l.claim != nil {
		l.claim.CollectRefusalLocked()
	}
	known := l.explainLocked(w)
	if why == canceled && w.result.err != nil && l.claim != nil && l.claim.IsNewLocked() {
		known = false // the error is an earlier ID's, and may be old
	}
	if l.needsRefusalLocked(w) && !l.last.refusedDuring(w) {
		known = false
	}
	if !known || l.state.blocker(w.mode) == nil { // a local holder outweighs an overdue reply
		w.result.err = l.last.giveUpError(known, w.result.err)
	}
}

// needsRefusalLocked reports whether w, which gives up, may report a busy lock only if Redis has
// refused a request that was sent during w. That is so for a try that its own timeout has ended,
// or that MaxWait has ended. In the second case, a goroutine that waits for the lock is proof
// enough that it is busy. A try whose caller's context has ended reports that instead.
func (l *Lock) needsRefusalLocked(w *waiter) bool {
	if !w.try || w.result.err != nil {
		return false
	}
	_, maxWait := context.Cause(w.ctx).(maxWaitError)
	return w.ctx.Err() == nil || maxWait && l.state.onlyTries()
}

// refusedDuring reports whether Redis has refused a request or ballot sent during the try w.
func (r *lastResult) refusedDuring(w *waiter) bool {
	return r.refusedMode == w.mode && w.predates(r.refusedNumber)
}
