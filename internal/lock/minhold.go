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
// A request for the lock asks only for the TTL, because nobody may be there to use its grant: the
// caller may have given up or died, and a ballot may win only a minority. The grant is extended
// once it has arrived, if a call still waits. The lease still has the TTL, and is renewed as often.

// longestExpiry returns the expiry that the key has when a call returns with the lock.
func (c *config) longestExpiry() time.Duration { return max(c.ttl, c.MinHold) }

// extendsGrants reports whether the minimum hold is longer than a grant lasts.
func (c *config) extendsGrants() bool { return c.MinHold > c.ttl }

// coverMinHold extends the key of r to the minimum hold.
func (l *Lock) coverMinHold(ctx context.Context, r protocol.Renewal) error {
	r.TTL = l.cfg.MinHold
	_, err := l.backend.Renew(ctx, r)
	return err
}

// settleGrant is settle for a grant.
func (x *exchange) settleGrant(ctx context.Context) (final bool) {
	l, p, reply := x.lock, x.pending, &x.outcome.reply
	if reply.NotDurable != nil || !l.cfg.extendsGrants() {
		return true
	}
	if p.status.Unwanted.Load() { // a call that arrives meanwhile must not get it unextended
		x.outcome.err = errCutShort
		return true
	}
	r := protocol.Renewal{ID: x.request.ID, Mode: x.request.Mode}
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

// SetMinHoldEnd makes the release of a hold leave its key locked until end. held is the context of
// a hold from Acquire, which must be neither a permit nor released yet.
//
// It exists for "warlock run", which cannot use MinHold: its hold starts only once it has all its
// keys, and it then extends them by their IDs.
func SetMinHoldEnd(held context.Context, end time.Time) {
	h := sectionOf(held).holds[0]
	h.pin()
	h.grant.lock.locked(func() { h.grant.minHoldEnd = &end })
}

// minHoldLeft returns for how much longer g's key must stay locked. g must have no holders.
func (g *grant) minHoldLeft() time.Duration {
	if g.minHoldEnd == nil || g.uses <= 0 {
		return 0
	}
	return g.lock.cfg.clock.Until(*g.minHoldEnd)
}
