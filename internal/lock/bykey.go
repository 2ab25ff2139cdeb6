package lock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// Calls of Acquire and Do that ask Redis for the same thing share a queue: a Lock if they
// are exclusive, and otherwise a gate, because each reader and each permit has its own ID.
//
// Unlike the holder of a Mutex, a caller of Acquire need not come back: another process
// may release the lock by its ID, or it may be left to expire. So these queues never
// wait for a holder, except for the moment in which it may hand the lock off (see
// Lock.limitTurnLocked). Otherwise only Redis says who has to wait.
//
// A call with limited attempts takes no place in Redis, and shares no queue. So its refusal
// never answers an earlier call's request, which may predate a release that the caller knows of.

// Acquire locks key like LockContext.
func Acquire(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration, o Options,
) (*Hold, error) {
	o.mayExpire = o.NoRenewal
	return byKey(ctx, client, key, ttl, o, caller.lockContext)
}

// TryAcquire is Acquire with one attempt. It returns ErrNotAcquired if the lock is busy.
func TryAcquire(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration, o Options,
) (*Hold, error) {
	o.mayExpire, o.Attempts = o.NoRenewal, 1
	return byKey(ctx, client, key, ttl, o, caller.tryOrExplain)
}

var errNilFunc = errors.New("warlock: nil function")

// Do is like [Lock.Do], in the queue of Acquire.
func Do(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration, o Options,
	fn func(context.Context) error,
) error {
	if fn == nil {
		return errNilFunc
	}
	h, err := byKey(ctx, client, key, ttl, o, caller.lockContext)
	if err != nil {
		return err
	}
	return h.run(ctx, fn)
}

// TryDo is Do with one attempt. It reports whether fn ran.
func TryDo(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration, o Options,
	fn func(context.Context) error,
) (bool, error) {
	if fn == nil {
		return false, errNilFunc
	}
	o.Attempts = 1
	h, err := byKey(ctx, client, key, ttl, o, caller.tryLock)
	if h == nil {
		return false, err
	}
	return true, h.run(ctx, fn)
}

// Release ends a hold that Acquire or TryAcquire returned. Later calls return ErrNotHeld.
func (h *Hold) Release(ctx context.Context) error {
	l, log := h.grant.lock, h.grant.log() // a hand-off changes the logger
	if h.released.Swap(true) {
		return l.backend.WrapError(opNames[h.grant.mode].unlock, errReleased)
	}
	err := h.unlock(ctx, l.cfg.releaseTimeout(ctx))
	if err != nil && !errors.Is(err, ErrLeaseLost) {
		log.releaseFailed("Release", err)
	}
	return err
}

var errReleased = fmt.Errorf("%w: already released", ErrNotHeld)

// byKey calls lock on the queue that the arguments select.
func byKey(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration, o Options,
	lock func(caller, context.Context, Mode) (*Hold, error),
) (*Hold, error) {
	if ctx == nil {
		return nil, errors.New("warlock: nil Context")
	}
	if err := cmp.Or(o.Err, checkClient(client, key), o.checkAcquire(key)); err != nil {
		return nil, err
	}
	o.ApplyInstruments(ttl, client)
	shared := sharedBy(client, &o)
	o.Prefix, o.Timers, o.RenewalJitter = key, shared.timers, ttl/jitterDivisor
	o.NewSender = shared.sender
	cfg, err := serverConfig(client, ttl, o, &shared.outage)
	if err != nil {
		return nil, err
	}
	cfg.byKey = true
	d := o.demand(key, ttl)
	if o.Attempts > 0 {
		d.only = cfg
	}
	e, err := shared.queues.Ref(d, cfg.openQueue)
	if err != nil {
		return nil, err
	}
	defer e.Unref()
	h, err := lock(caller{cfg, e.Queue.backend, e.Queue.queue}, ctx, e.Key.mode)
	if h != nil {
		h.exposed.Store(true)
		h.values.Store(&ctx)
		if o.mayExpire {
			context.AfterFunc(h.grant.lease.Context(), h.expire)
		}
	}
	return h, err
}

// A demand is all that a call of Acquire asks of Redis. It selects the queue.
type demand struct {
	key, owner                           string
	mode                                 Mode
	limit, replicas                      int
	ttl, renewFor, minHold, pollInterval time.Duration

	only *config // if not nil, no other call has this demand
}

func (o *Options) demand(key string, ttl time.Duration) demand {
	d := demand{
		key, o.Owner, Write, 0, o.Replicas, ttl, o.RenewFor(), o.MinHold, o.RetryInterval, nil,
	}
	if o.Limit != nil {
		d.mode, d.limit = Permit, *o.Limit
	} else if o.Shared {
		d.mode, d.limit = Read, math.MaxInt
	}
	return d
}

// openQueue creates the queue of e. It fails if the key or the TTL is invalid.
func (c *config) openQueue(e *Entry[demand, caller]) error {
	d := &e.Key
	b, err := c.newBackend(d.key)
	if e.Queue = (caller{cfg: c, backend: b}); d.mode == Write {
		e.Queue.queue = new(Lock).bind(c, b, e)
	} else {
		e.Queue.queue = &gate{cfg: c, backend: b, parent: e, mode: d.mode, limit: d.limit}
	}
	return cmp.Or(err, CheckTTL(d.key, d.ttl))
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
			"no later call can reuse a lock that Acquire or Do took", protocol.Quote(key))
	}
	return nil
}

// shared lets the calls of Acquire with one client and one clock share queues, batches and
// timers, as the locks of a Keyed do. It lives as long as any of their Locks.
type shared struct {
	sender func(redis.UniversalClient) send.Sender // keeps the client, and so its identity, alive
	timers *lease.TimerQueue                       // likewise for the clock
	outage outageMonitor
	queues Table[demand, caller] // each with the caller that opened it
}

var allShared send.PerClient[shared]

func sharedBy(client redis.UniversalClient, o *Options) *shared {
	var id any
	if a, b := send.Identity(client), send.Identity(o.Clock); a != nil && b != nil {
		id = [2]any{a, b}
	}
	return allShared.ByIdentity(id, func() *shared {
		s, pipeline := &shared{timers: lease.NewTimerQueue(o.Clock)}, send.NewPipeline(client)
		s.sender = func(redis.UniversalClient) send.Sender { return pipeline }
		s.queues.Retire = func(e *Entry[demand, caller]) bool { return e.Queue.queue.unused() }
		return s
	})
}

// expire cleans up after h, whose lease has ended, if its holder need not release it. It sends
// nothing to Redis, because another process may have extended the lease by its ID.
func (h *Hold) expire() {
	if h.released.Load() {
		return
	}
	g := h.grant
	g.disown()
	h.values.Store(nil)
	var ended endedHold
	g.lock.locked(func() { ended = h.takeEndedLocked() }) // so a later Release emits no event
	err := g.lease.Err()
	if ended.observers.cfg.isNormalExpiry(err) {
		err = nil
	}
	ended.observers.released(context.Background(), ended, err)
}

// isNormalExpiry reports whether a lease that ended with err was allowed to expire.
func (c *config) isNormalExpiry(err error) bool {
	return c.mayExpire && !errors.Is(err, lease.ErrTaken)
}
