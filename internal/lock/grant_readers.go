package lock

import (
	"context"
	"errors"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/claim"
)

// A readState is the part of a grant that only readers need.
type readState struct {
	noWaitersAt  time.Time // when Redis last reported an empty queue, or zero
	checkBackoff backoff.Backoff
	checkTimer   clockwork.Timer                   // allows the next check; nil until needed
	releaseDelay func(time.Duration) time.Duration // nil unless a gate has set it
}

// checkTimeout bounds a check for waiters, because the connection may be dead.
const checkTimeout = time.Second

// checkForWaiters asks Redis whether anybody waits for the read grant g. New
// readers may join g only if nobody does, or they could starve a writer. The
// check is a renewal, so these readers also get a full TTL.
func (g *grant) checkForWaiters(ctx context.Context) {
	g.subscribe()
	ctx, cancel := context.WithTimeout(ctx, min(g.lock.cfg.replyTimeout(), checkTimeout))
	defer cancel()
	waiting, err := g.renewForReader(ctx)
	if ctx.Err() != nil && err != nil {
		err = claim.ErrNoReply
	}
	g.onChecked(waiting, err)
}

// subscribe has g notified of later waiters, unless its last reader has unlocked.
func (g *grant) subscribe() {
	l := g.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state.grant != g {
		return
	}
	if g.remote.Registration == nil {
		g.remote.Registration = l.subscriber().Register(g.remote.ID, l)
	}
	g.remote.Registration.Resume(l.backend)
	g.subscribed = l.subscriber().Active()
}

// renewForReader renews g's lease for a new reader. If renewal is limited, it
// does so only if nobody waits: queued readers must not keep a stuck one's lease alive.
func (g *grant) renewForReader(ctx context.Context) (waiting bool, err error) {
	cfg := g.lock.cfg
	if cfg.renewFor() >= 0 {
		waiting, err = g.lease.Extend(ctx, g.lease.Deadline().Sub(cfg.clock.Now()))
		if waiting || err != nil {
			return waiting, err
		}
	}
	waiting, err = g.lease.Extend(ctx, cfg.ttl)
	if waiting || err != nil || cfg.MinHold <= cfg.ttl {
		return waiting, err
	}
	_, err = g.lock.backend.Renew(ctx, renewer{g}.request(cfg.MinHold))
	if errors.Is(err, ErrNotHeld) {
		g.lease.MarkTaken()
	}
	return false, err
}

// onChecked handles the outcome of checkForWaiters.
func (g *grant) onChecked(waiting bool, err error) {
	l := g.lock
	clock := g.lock.cfg.clock
	retrying := false
	l.dispatch(func(do []action) []action {
		if errors.Is(err, ErrLeaseLost) || errors.Is(err, ErrNotHeld) { // not a failure of Redis
			do = l.state.onLeaseLost(g, do)
			err = nil
		}
		result := checkFoundWaiters
		do, permanent := l.recordErrorLocked(err, do)
		switch {
		case permanent:
			return l.state.onCheckFailed(do)
		case err != nil:
			result = checkUnknown
		case waiting: // the readers wait behind those that g blocks
			r := g.asRefusal()
			r.BehindWriter = true
			l.recordRefusalLocked(r)
		default:
			result = checkNoWaiters
			g.readers.noWaitersAt = clock.Now()
		}
		g.watch.hinted = g.watch.hinted || waiting
		do = l.state.onChecked(g, result, do)
		if l.state.checkDelayed {
			stopTimer(g.readers.checkTimer)
			delay := g.readers.checkBackoff.NextJittered()
			g.readers.checkTimer = clock.AfterFunc(delay, func() { l.dispatch(l.state.onCheckDue) })
		}
		l.markFirstWaitingLocked()
		retrying = result == checkUnknown && l.state.waiters.len > 0
		return do
	})
	if retrying && !errors.Is(err, claim.ErrNoReply) {
		l.reporter().requestFailed(err)
	}
}
