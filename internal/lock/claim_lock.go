package lock

import (
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// This file makes a Lock the [claim.Owner] of its one claim. It tells the claim what the waiters
// need, and turns its outcomes into events of the state machine. If the first waiter gives up, the
// next one inherits the claim.

// requestLocked sends the next request, or prepares it for l.sender.
func (l *Lock) requestLocked() {
	if l.claim == nil {
		l.retains = l.shouldRetainLocked()
		l.claim = claim.New(&l.cfg.claim, l.backend, l.releaser(), l, &l.mu)
	}
	if l.sender != nil {
		l.claim.PrepareLocked()
	} else {
		l.claim.SendLocked(l.valuesLocked())
	}
}

// DemandLocked implements [claim.Owner].
func (l *Lock) DemandLocked() claim.Demand {
	s := &l.state
	return claim.Demand{
		Mode: s.claim.mode, Reserve: l.tokensToReserveLocked(), Retain: l.retains,
		Contended: l.last.contended, Queue: s.claim.queued, Waits: &s.waiters.waits,
		Unwanted: s.waiters.len == 0, Collects: s.waiters.len > 0 && s.waiters.first.scope == collected,
	}
}

// EndLocked implements [claim.Owner].
func (l *Lock) EndLocked() time.Time {
	s := &l.state
	end := s.waiters.waits.End()
	if end.IsZero() && !s.onlyTries() {
		return time.Time{}
	}
	for try := range s.eachTry {
		if try.end.After(end) {
			end = try.end
		}
	}
	return end
}

// BeforeRequestLocked implements [claim.Owner].
//
// On a quorum, preparing for the first ballot may take many round trips, so the request counts from
// there. A try that arrives later waits for a request of its own, because one ballot may split the
// votes of a free lock. If its time runs out first, it reports the refusal of a ballot that was
// sent after it arrived.
func (l *Lock) BeforeRequestLocked(ballots int) {
	if ballots > 0 {
		l.state.onBallot()
		return
	}
	l.state.onRequest()
	l.last.awaitReply()
	if w := l.state.waiters.first; w != nil {
		l.asker.Store(w.opts)
	}
}

// OnOutcomeLocked implements [claim.Owner].
func (l *Lock) OnOutcomeLocked(o claim.Outcome) {
	var space [4]action
	do := space[:0]
	switch o.Kind {
	case claim.Interim:
		if l.claim.IsNewLocked() { // the error is an earlier ID's
			l.last.err = nil
		}
		l.recordClaimRefusalLocked(o.Refusal)
		return
	case claim.Granted:
		l.claim = nil
		g := l.newGrantLocked(&o.Grant, l.state.claim.mode, l.state.waiters.first)
		do = l.limitTurnLocked(g, l.state.onGranted(g, do))
	case claim.Refused:
		do = l.onRefusedLocked(&o, do)
	case claim.Failed:
		if l.failedForOthersLocked(o.Err) {
			l.claim.SendLocked(l.valuesLocked())
			l.endSendingLocked(l.sender)
			return
		}
		do = l.onFailedLocked(o.Err, do)
	}
	sender := l.sender
	l.sender = nil // it sends no further request
	l.performLocked(do)
	l.endSendingLocked(sender)
}

// onRefusedLocked handles a refusal. One that an orphan has caused counts as a transient error.
func (l *Lock) onRefusedLocked(o *claim.Outcome, do []action) []action {
	l.last.recordRefused(o)
	if o.Err != nil {
		do = l.state.onTransientError(do)
	} else {
		l.recordClaimRefusalLocked(o.Refusal)
		do = l.state.onRefused(do)
	}
	l.markFirstWaitingLocked()
	return do
}

// failedForOthersLocked reports whether the request has failed with err only because earlier calls
// had no time for it, while a later one waits.
func (l *Lock) failedForOthersLocked(err error) bool {
	last := l.state.waiters.last
	return last != nil && (errors.Is(err, claim.ErrCutShort) ||
		errors.Is(err, send.ErrBehind) && !last.predates(l.state.claim.request))
}

// onFailedLocked handles a request that has failed with err.
func (l *Lock) onFailedLocked(err error, do []action) []action {
	do, permanent := l.recordErrorLocked(err, do)
	if !permanent {
		do = l.state.onTransientError(do)
		l.markFirstWaitingLocked()
		return do
	}
	if first := l.state.waiters.first; first != nil {
		first.result.cleanedUp = l.claim.CleanedUpLocked() // its next call must not run into this ID
		if errors.Is(err, ErrNotDurable) {                 // a try waits for one reply at most
			do = l.state.failTries(func(w *waiter) bool { return w != first }, do)
		}
	}
	return l.state.onPermanentError(do)
}

// recordErrorLocked records that a request has ended with err, and reports whether that is
// permanent for the waiters that remain.
//
// A denial by an ACL, or an unrecognized error that persists, such as an exceeded quota, must not
// crash a program that has worked before. It then fails only the calls that can return it.
func (l *Lock) recordErrorLocked(err error, do []action) (_ []action, permanent bool) {
	permanent = l.last.record(l.now(), err)
	if permanent && (protocol.IsDenied(err) || protocol.KindOf(err) == protocol.KindUnrecognized) &&
		l.backend.ClientServed() && l.state.anyPanics() {
		return l.state.failUnlessPanics(do), false
	}
	return do, permanent
}

// markFirstWaitingLocked makes the first waiter emit its Waiting event. The others
// did so when they queued.
func (l *Lock) markFirstWaitingLocked() {
	if w := l.state.waiters.first; w != nil && w.opts.observed() {
		if l.state.claim.exists {
			w.result.refusal = l.last.refusal
		}
		w.markWaiting()
	}
}

// AfterRequest implements [claim.Owner].
func (l *Lock) AfterRequest(retried error) {
	l.afterEvent()
	l.reporter().afterRequest(l.backend, retried)
}

// OnOutage implements [claim.Owner].
func (l *Lock) OnOutage(d time.Duration) { l.reporter().outage(l.backend, d) }

// OnSignal handles a signal from the subscriber for one of l's IDs. It does not block.
func (l *Lock) OnSignal(id string, s notify.Signal) {
	l.dispatch(func(do []action) []action {
		if g := l.state.grant; g != nil && g.remote.ID == id {
			return g.onRecallLocked(s, do)
		}
		if l.claim != nil {
			l.claim.SignalLocked(id, s)
		}
		return do
	})
}

// abandonStaleLocked gives up a claim whose request has had no reply for replyTimeout. If a
// waiter is sending it, that waiter queues again when the request returns.
func (l *Lock) abandonStaleLocked(do []action) []action {
	if l.claim == nil || !l.claim.IsStaleLocked() {
		return do
	}
	if l.sender != nil {
		do = l.state.onGiveUp(l.sender, do)
		l.sender = nil
	}
	return l.state.onAbandoned(do)
}
