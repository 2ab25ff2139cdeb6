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

// Acquire makes a Lock for a single hold, and waits for it as LockContext does.
func Acquire(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration, o Options,
) (*Hold, error) {
	l, err := newSingleUse(ctx, client, key, ttl, o)
	if err != nil {
		return nil, err
	}
	h, err := l.acquire(ctx, o.mode())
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
	h, err := l.try(ctx, o.mode())
	if h == nil && err == nil {
		l.locked(func() {
			err = l.busy(l.server.WrapError(names[o.mode()].locks, ErrNotAcquired), l.refusal)
		})
	}
	l.watchExpiry(h)
	return h, err
}

// Release ends a hold that Acquire or TryAcquire returned. Later calls return ErrNotHeld.
func (h *Hold) Release(ctx context.Context) error {
	l, mode := h.grant.lock, h.grant.mode
	if h.released.Swap(true) {
		return l.server.WrapError(names[mode].unlocks, errReleased)
	}
	return h.unlock(ctx, l.answerTime())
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
	o.Instrument(ttl, client)
	shared := sharedBy(client, &o)
	o.Prefix, o.Timers, o.RenewalJitter = key, shared.alarms, ttl/spreadShare
	o.NewSender = func(redis.UniversalClient) send.Sender { return shared.pipeline }
	b, err := onServer(client, ttl, &o)
	if err != nil {
		return nil, err
	}
	server, err := b.open(key)
	if err := cmp.Or(err, CheckTTL(key, ttl), o.check(key)); err != nil {
		return nil, err
	}
	t := newTerms(b, ttl, o, &shared.silence)
	t.mayExpire = o.NoRenewal
	l := &Lock{site: site{server, t}}
	if o.Limit != nil {
		l.limit = *o.Limit
	}
	return l, nil
}

// mode returns what Acquire takes with these options.
func (o *Options) mode() Mode {
	switch {
	case o.Limit != nil:
		return Permit
	case o.Shared:
		return Read
	}
	return Write
}

// check returns an error if Acquire cannot take key with these options.
func (o *Options) check(key string) error {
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

// shared is what the calls of Acquire with one client and one clock have in common, as the
// locks of a Keyed do. It lives for as long as one of their Locks.
type shared struct {
	pipeline *send.Pipeline    // keeps the client, and so its name, in use
	alarms   *lease.TimerQueue // does the same for the clock
	silence  silence
}

var allShared send.PerClient[shared]

func sharedBy(client redis.UniversalClient, o *Options) *shared {
	var name any
	if client, clock := send.Identity(client), send.Identity(o.Clock); client != nil && clock != nil {
		name = [2]any{client, clock}
	}
	return allShared.ByIdentity(name, func() *shared {
		return &shared{pipeline: send.NewPipeline(client), alarms: lease.NewTimerQueue(o.Clock)}
	})
}

// watchExpiry cleans up after h if its holder may drop it instead of releasing it. It sends
// nothing to Redis, because another process may have extended the lease by its ID.
func (l *Lock) watchExpiry(h *Hold) {
	if h == nil || !l.mayExpire {
		return
	}
	g := h.grant
	context.AfterFunc(g.lease.Context(), func() {
		if h.released.Load() {
			return
		}
		g.disown()
		var left leaving
		l.locked(func() { left = h.leavingLocked() }) // a later Release reports no event
		err := g.lease.Err()
		if l.expired(err) {
			err = nil
		}
		l.leaves(context.Background(), left, err)
	})
}

// expired reports whether err, the reason why a lease has ended, is its normal expiry.
func (t *terms) expired(err error) bool { return t.mayExpire && !errors.Is(err, lease.ErrTaken) }
