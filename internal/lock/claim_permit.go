package lock

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
)

// This file makes a gate's permit the [claim.Owner] of its claim, until that is granted or
// withdrawn. The gate's mutex guards the claim.

// newClaimLocked gives p a new claim, and sends its first request with the values of ctx.
func (p *permit) newClaimLocked(ctx context.Context) {
	g := p.gate
	p.claim = claim.New(&g.cfg.claim, g.backend, g.cfg.releaser(g.backend, p), p, &g.mu)
	p.claim.SendLocked(ctx)
}

// DemandLocked implements [claim.Owner]. Each of a gate's places serves all of its waiters.
func (p *permit) DemandLocked() claim.Demand {
	g := p.gate
	d := claim.Demand{
		Mode: g.mode, Contended: p.last.contended, Queue: p.try == nil,
		Behind: p != g.permits.oldest(queued), Waits: &g.waiters.waits,
		Unwanted: p.state == ending,
	}
	if g.mode == Permit {
		d.Limit = g.limit
		d.Reserve = protocol.PermitTokens
	}
	if p.followUps != nil {
		d.Position = p.followUps.position
	}
	return d
}

// EndLocked implements [claim.Owner].
func (p *permit) EndLocked() time.Time {
	if p.try != nil {
		return p.try.end
	}
	return p.gate.waiters.waits.End()
}

// BeforeRequestLocked implements [claim.Owner].
func (p *permit) BeforeRequestLocked(int) { p.last.awaitReply() }

// OnOutcomeLocked implements [claim.Owner].
func (p *permit) OnOutcomeLocked(o claim.Outcome) {
	g := p.gate
	switch o.Kind {
	case claim.Interim:
		p.last.recordRefusal(o.Refusal)
		return
	case claim.Granted:
		p.onGrantedLocked(&o.Grant)
	case claim.Refused:
		p.last.recordRefused(&o)
		if o.Err == nil {
			p.last.recordRefusal(o.Refusal)
			p.watchdog.noteHolderLocked(o.Refusal.Holder)
		}
		p.onNotGrantedLocked()
	case claim.Failed:
		switch {
		case p.state != ending && errors.Is(o.Err, claim.ErrCutShort):
			p.claim.SendLocked(context.Background())
		case p.last.record(g.cfg.clock.Now(), o.Err):
			p.onPermanentErrorLocked()
		default:
			p.onNotGrantedLocked()
		}
	}
	g.advanceLocked()
}

// takeWaiterLocked removes and returns the goroutine that gets the final outcome of p. It returns
// nil if p was canceled.
func (p *permit) takeWaiterLocked() (w *waiter) {
	switch {
	case p.state == ending:
	case p.try != nil:
		w = p.try
	default:
		w = p.gate.waiters.first
		p.gate.waiters.remove(w)
	}
	p.try = nil // a hold must not keep a call's values alive
	p.enclosing = nil
	return w
}

// onGrantedLocked gives the grant to a goroutine, or has it released if p was canceled.
func (p *permit) onGrantedLocked(granted *claim.Grant) {
	g := p.gate
	p.replaced = p.claim.CleanedUpLocked()
	p.claim = nil
	p.watchdog.stopLocked()
	w := p.takeWaiterLocked()
	r := p.startGrantLocked(granted, w)
	if w == nil {
		return
	}
	r.refusal = p.last.refusal
	r.waited = p.last.refusals > 0 || g.hasWaitedLocked(w)
	g.recordGrantLocked(p)
	if granted.Polled {
		g.spreadPollsLocked()
	}
	if g.mode == Read && p.position != 0 {
		g.sendFollowUpsLocked(p)
	}
	w.deliver(r)
}

// onNotGrantedLocked handles a refusal or a transient error. Only a waiter's claim goes on.
func (p *permit) onNotGrantedLocked() {
	switch p.state {
	case ending:
		p.withdrawLocked()
	case trying:
		r := p.gate.recordFailureLocked(p)
		p.takeWaiterLocked().deliver(r)
		p.withdrawLocked()
	default:
		p.gate.recordFailureLocked(p)
		p.gate.keepWaitingLocked(p)
	}
}

// onPermanentErrorLocked fails one goroutine. The next gets a claim of its own.
func (p *permit) onPermanentErrorLocked() {
	if p.state != ending {
		r := p.gate.recordFailureLocked(p)
		r.permanent = r.permanent || p.try == nil
		r.cleanedUp = p.claim.CleanedUpLocked() // its next call must not run into this ID
		p.takeWaiterLocked().deliver(r)
	}
	p.withdrawLocked()
}

// withdrawLocked ends p, which has not been granted.
func (p *permit) withdrawLocked() {
	p.claim.WithdrawLocked(p.last.err)
	p.claim = nil
	p.watchdog.stopLocked()
	p.gate.moveLocked(p, ended)
}

// leaveLocked ends p, because no goroutine needs it. A request in flight counts against the limit
// until it returns or is stale. It returns a function that waits briefly for the withdrawal.
func (p *permit) leaveLocked(why reason) (wait func()) {
	g := p.gate
	if p.claim.IsStaleLocked() {
		p.withdrawLocked()
		return func() {}
	}
	awaitWithdrawal := p.claim.LeaveLocked(why == canceled, p.last.err)
	if !p.claim.InFlightLocked() {
		p.withdrawLocked()
		return awaitWithdrawal
	}
	g.moveLocked(p, ending)
	p.claim.UpdateLocked()
	p.watchdog.stopLocked()
	return func() {
		awaitWithdrawal()
		g.locked(p.startWatchdogLocked)
	}
}

// abandonStaleLocked gives up a claim whose request has had no reply for replyTimeout. If p is
// still needed, it gets a new one.
func (p *permit) abandonStaleLocked() {
	switch {
	case !p.claim.IsStaleLocked():
	case p.state == ending:
		p.withdrawLocked()
		p.gate.advanceLocked()
	default:
		p.claim.WithdrawLocked(p.last.err)
		p.newClaimLocked(context.Background())
	}
}

// AfterRequest implements [claim.Owner].
func (p *permit) AfterRequest(retried error) {
	p.gate.parent.DropIfUnused()
	p.reporter().afterRequest(p.gate.backend, retried)
}

// OnOutage implements [claim.Owner].
func (p *permit) OnOutage(d time.Duration) { p.reporter().outage(p.gate.backend, d) }

// OnSignal handles a signal from the subscriber for one of p's IDs. It does not block.
func (p *permit) OnSignal(id string, s notify.Signal) {
	var granted *grant
	p.gate.locked(func() {
		granted = p.grant
		if p.claim != nil {
			p.claim.SignalLocked(id, s)
		}
	})
	if granted != nil {
		granted.lock.OnSignal(id, s)
	}
}

// OnCleanupFailed implements [cleanup.Listener].
func (p *permit) OnCleanupFailed(err error) { p.reporter().cleanupFailed("cleanup", err) }

// OnCleanedUp implements [cleanup.Listener].
func (p *permit) OnCleanedUp() {}
