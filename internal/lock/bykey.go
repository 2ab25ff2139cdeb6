package lock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// Acquire creates a Lock for a single hold, and locks it like LockContext.
func Acquire(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration, o Options,
) (*Hold, error) {
	l, err := newSingleUse(ctx, client, key, ttl, o)
	if err != nil {
		return nil, err
	}
	h, err := l.lockContext(ctx, o.mode())
	l.watchExpiry(h)
	return h, err
}

// TryAcquire is Acquire with one attempt. It returns ErrNotAcquired if the lock is busy.
func TryAcquire(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration, o Options,
) (*Hold, error) {
	l, err := newSingleUse(ctx, client, key, ttl, o)
	if err != nil {
		return nil, err
	}
	h, err := l.tryLock(ctx, o.mode())
	if h == nil && err == nil {
		l.locked(func() {
			err = l.backend.WrapError(opNames[o.mode()].lock, ErrNotAcquired)
			err = l.withHolder(err, l.last.refusal)
		})
	}
	l.watchExpiry(h)
	return h, err
}

// Release ends a hold that Acquire or TryAcquire returned. Later calls return ErrNotHeld.
func (h *Hold) Release(ctx context.Context) error {
	l, mode := h.grant.lock, h.grant.mode
	if h.released.Swap(true) {
		return l.backend.WrapError(opNames[mode].unlock, errReleased)
	}
	return h.unlock(ctx, l.cfg.replyTimeout())
}

var errReleased = fmt.Errorf("%w: already released", ErrNotHeld)

// newSingleUse returns a Lock for one call of Acquire or TryAcquire.
func newSingleUse(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration, o Options,
) (*Lock, error) {
	if ctx == nil {
		return nil, errors.New("warlock: nil Context")
	}
	if err := checkClient(client, key); err != nil {
		return nil, err
	}
	o.ApplyInstruments(ttl, client)
	shared := sharedBy(client, &o)
	o.Prefix, o.Timers, o.RenewalJitter = key, shared.timers, ttl/jitterDivisor
	o.NewSender = func(redis.UniversalClient) send.Sender { return shared.pipeline }
	cfg, err := serverConfig(client, ttl, o, &shared.outage)
	if err != nil {
		return nil, err
	}
	cfg.mayExpire = o.NoRenewal
	l := new(Lock)
	if err := cmp.Or(l.open(cfg, key), CheckTTL(key, ttl), o.checkAcquire(key)); err != nil {
		return nil, err
	}
	if o.Limit != nil {
		l.limit = *o.Limit
	}
	return l, nil
}

// mode returns the Mode that the options select for Acquire.
func (o *Options) mode() Mode {
	switch {
	case o.Limit != nil:
		return Permit
	case o.Shared:
		return Read
	}
	return Write
}

// checkAcquire returns an error if an option is invalid for Acquire.
func (o *Options) checkAcquire(key string) error {
	switch {
	case o.Limit != nil && o.Shared:
		return fmt.Errorf("warlock: WithLimit and WithShared for key %s: use one of them: "+
			"a lock has either permits or readers", protocol.Quote(key))
	case o.Limit != nil:
		return o.checkSemaphore(key, *o.Limit)
	case o.Retention > 0:
		return fmt.Errorf("warlock: WithRetention for key %s: use a Mutex or a Keyed: "+
			"no later call can reuse a lock that Acquire took", protocol.Quote(key))
	}
	return nil
}

// shared lets the calls of Acquire with one client and one clock batch their
// requests and timers, as the locks of a Keyed do. It lives as long as any of their Locks.
type shared struct {
	pipeline *send.Pipeline    // also keeps the client alive, so its identity stays unique
	timers   *lease.TimerQueue // likewise for the clock
	outage   outageMonitor
}

var allShared send.PerClient[shared]

func sharedBy(client redis.UniversalClient, o *Options) *shared {
	var id any
	if a, b := send.Identity(client), send.Identity(o.Clock); a != nil && b != nil {
		id = [2]any{a, b}
	}
	return allShared.ByIdentity(id, func() *shared {
		return &shared{pipeline: send.NewPipeline(client), timers: lease.NewTimerQueue(o.Clock)}
	})
}

// watchExpiry cleans up after h if its holder may drop it instead of releasing it. It sends
// nothing to Redis, because another process may have extended the lease by its ID.
func (l *Lock) watchExpiry(h *Hold) {
	if h == nil || !l.cfg.mayExpire {
		return
	}
	g := h.grant
	context.AfterFunc(g.lease.Context(), func() {
		if h.released.Load() {
			return
		}
		g.forgetID()
		var ended endedHold
		l.locked(func() { ended = h.takeEndedLocked() }) // so a later Release emits no event
		err := g.lease.Err()
		if l.cfg.isNormalExpiry(err) {
			err = nil
		}
		l.observers.released(context.Background(), ended, err)
	})
}

// isNormalExpiry reports whether a lease that ended with err was allowed to expire.
func (c *config) isNormalExpiry(err error) bool {
	return c.mayExpire && !errors.Is(err, lease.ErrTaken)
}
