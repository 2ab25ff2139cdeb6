package lock

import (
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A renewer implements [lease.Renewer] for a grant. The lease decides when to
// renew. The renewer sends the request, and passes what it learns to the Lock.
//
// The lease's timer starts before the grant is complete, so a renewer must get Lock.mu before it
// reads what newGrantLocked sets later.
type renewer struct{ grant *grant }

func (r renewer) Renew(ctx context.Context, ttl time.Duration) (waiting bool, err error) {
	waiting, err = r.grant.lock.backend.Renew(ctx, r.request(ttl))
	if waiting {
		r.onWaiters()
	}
	return waiting, err
}

func (r renewer) RenewAsync(ctx context.Context, ttl time.Duration, done func(error)) {
	l := r.grant.lock
	if r.grant.releaseIfUnused() {
		return
	}
	handled := l.cfg.group.track()
	l.backend.RenewAsync(ctx, r.request(ttl), func(waiting bool, err error) {
		defer handled()
		handled = func() {} // a quorum may report a late success after a timeout
		if waiting {
			r.onWaiters()
		}
		done(err)
	})
}

func (r renewer) request(ttl time.Duration) protocol.Renewal {
	g := r.grant
	g.lock.mu.Lock()
	defer g.lock.mu.Unlock()
	return protocol.Renewal{
		ID: g.remote.ID, Mode: g.mode, Token: g.lastToken, TTL: ttl, ReportWaiters: g.watch.enabled,
	}
}

// onWaiters handles a renewal that has found waiters in the Redis queue.
func (r renewer) onWaiters() {
	g := r.grant
	l := r.grant.lock
	l.dispatch(func(do []action) []action {
		g.hintLocked()
		return g.onWantedLocked(do)
	})
}

func (r renewer) OnRenewal(left time.Duration, err error) {
	g := r.grant
	l := r.grant.lock
	g.reporter().votingChanges(l.backend)
	if !g.user.Load().observed() {
		return
	}
	e := Event{Kind: Renewed, Mode: g.mode, Slack: left, TTL: l.cfg.ttl}
	if err != nil {
		e = Event{Kind: RenewalFailed, Mode: g.mode, Err: err}
	}
	g.reporter().emitIsolated(e)
}

func (r renewer) Log(message string, err error) (write func()) {
	g := r.grant
	var isCollected bool
	g.lock.locked(func() { isCollected = g.scope == collected })
	if isCollected {
		return nil
	}
	return g.reporter().recordBackground(message, "", err)
}

func (r renewer) OnLost(err error) (affectsHolder bool) {
	g := r.grant
	l := r.grant.lock
	var ended endedHold
	l.dispatch(func(do []action) []action {
		if g.isCollected() { // its call takes it again
			g.hold.dropped = true
			return l.state.onUnlock(g, true, do)
		}
		affectsHolder = g.holders > 0 && !g.user.Load().isNormalExpiry(err)
		if affectsHolder {
			g.disownTimer = time.AfterFunc(l.cfg.ttl, g.disown)
		}
		ended = endedHold{hold: g.hold, reporter: g.reporter()}
		if len(g.holdStarts) > 0 {
			ended.start = g.holdStarts[0]
		}
		return l.state.onLeaseLost(g, do)
	})
	if affectsHolder && ended.reporter.opts.observed() {
		ended.emitLost(err)
	}
	return affectsHolder
}

// OnTaken frees the servers of a quorum that still have the lease.
func (r renewer) OnTaken() { r.grant.lock.backend.End(r.grant.remote.ID) }
