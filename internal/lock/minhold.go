package lock

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A minimum hold must not depend on the unlock, which may never reach Redis. So no call returns
// with the lock before its key lasts that long, and no release ends it early.
//
// Only a try on a single server asks for that expiry at once. The grant of a waiter may find it
// dead, and a ballot may win only a minority, and neither must block the key for longer than a TTL.
// So these are renewed before they are used. The lease still has the TTL, and is renewed as often.

// longestExpiry returns the expiry that the key has when a call returns with the lock.
func (c *config) longestExpiry() time.Duration { return max(c.ttl, c.MinHold) }

// requestTTL returns the expiry that a request of p asks for.
func (c *config) requestTTL(p *pendingAcquire) time.Duration {
	if p.queued || c.group.onQuorum() {
		return c.ttl
	}
	return c.longestExpiry()
}

// coverMinHold extends the lease that r has just given or renewed, if the minimum hold is longer.
func (l *Lock) coverMinHold(ctx context.Context, r protocol.Renewal) error {
	if r.TTL >= l.cfg.MinHold {
		return nil
	}
	r.TTL = l.cfg.MinHold
	_, err := l.backend.Renew(ctx, r)
	return err
}

// settleGrant is settle for a grant.
func (x *exchange) settleGrant(ctx context.Context) (final bool) {
	l, p, reply := x.lock, x.pending, &x.outcome.reply
	if reply.NotDurable != nil {
		return true
	}
	r := protocol.Renewal{ID: x.request.ID, Mode: x.request.Mode, TTL: x.request.TTL}
	_, r.Token = tokenRange(reply.Token, reply.Floor, x.request.Reserve)
	switch err := l.coverMinHold(ctx, r); {
	case errors.Is(err, protocol.ErrNotHeld): // perhaps released by ID, and then useless for good
		l.locked(func() {
			p.remote.State.Merge(cleanup.Present)
			l.newIDLocked(p)
		})
		return false
	case err != nil && ctx.Err() != nil: // that may be only one of the callers
		x.outcome.err = noReplySince(x.start)
	case err != nil:
		x.outcome.err = err
	}
	return true
}

// minHoldLeft returns for how much longer MinHold keeps g's key locked. g must have no holders.
func (g *grant) minHoldLeft() time.Duration {
	cfg := g.lock.cfg
	if cfg.MinHold == 0 || g.uses <= 0 {
		return 0
	}
	return cfg.clock.Until(g.lastUse.Add(cfg.MinHold))
}
