package lock

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/guard"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/refmap"
	"github.com/warlock-go/warlock/internal/weakmap"
)

// Calls of Acquire and Do that ask Redis for the same thing share a queue: a Lock if they
// are exclusive, and otherwise a gate, because each reader and each permit has its own ID.
//
// Unlike the holder of a Mutex, a caller of Acquire need not come back: another process
// may release the lock by its ID, or it may be left to expire. So these queues never
// wait for a holder, except for the moment in which it may hand the lock off (see
// Lock.limitTurnLocked). Otherwise only Redis says who has to wait.
//
// A call with limited attempts takes no place in Redis, and has a queue of its own. So it never
// waits for a local hand-off. Tries still share requests: see busy/tries.go.

// Acquire locks key like LockContext.
func Acquire(
	ctx context.Context, r driver.Redis, key string, ttl time.Duration, o *Options,
) (*Hold, error) {
	o.Call.mayExpire = o.Settings.NoRenewal
	return byKey(ctx, r, key, ttl, o, caller.lockContext)
}

// TryAcquire is Acquire with one attempt. It returns ErrNotAcquired if the lock is busy.
func TryAcquire(
	ctx context.Context, r driver.Redis, key string, ttl time.Duration, o *Options,
) (*Hold, error) {
	o.Call.mayExpire = o.Settings.NoRenewal
	o.WaitLimit.Attempts = 1
	return byKey(ctx, r, key, ttl, o, caller.tryOrExplain)
}

// Do is like [Lock.Do], in the queue of Acquire.
func Do(
	ctx context.Context, r driver.Redis, key string, ttl time.Duration, o *Options,
	fn func(context.Context) error,
) error {
	if fn == nil {
		return errNilFunc
	}
	h, err := byKey(ctx, r, key, ttl, o, caller.lockContext)
	if err != nil {
		return err
	}
	return h.run(ctx, fn)
}

// TryDo is Do with one attempt. It reports whether fn ran.
func TryDo(
	ctx context.Context, r driver.Redis, key string, ttl time.Duration, o *Options,
	fn func(context.Context) error,
) (bool, error) {
	if fn == nil {
		return false, errNilFunc
	}
	o.WaitLimit.Attempts = 1
	h, err := byKey(ctx, r, key, ttl, o, caller.tryLock)
	if h == nil {
		return false, err
	}
	return true, h.run(ctx, fn)
}

// byKey calls lock on the queue that the arguments select.
func byKey(
	ctx context.Context, r driver.Redis, key string, ttl time.Duration, o *Options,
	lock func(caller, context.Context, Mode) (*Hold, error),
) (*Hold, error) {
	if ctx == nil {
		return nil, errNilContext
	}
	if err := cmp.Or(checkClient(r, key), o.checkAcquire(key)); err != nil {
		return nil, err
	}
	hooks := instrument(o, ttl, r)
	g := clientOf(r).byKeyGroup(o.Clock, hooks)
	k := o.queueKey(key, ttl)
	c, e, err := g.queueFor(k, o)
	if err != nil {
		return nil, err
	}
	if e != nil {
		defer e.Unref()
	}
	c.opts = &o.Call // the queue's caller has none
	c.waitLimit = o.WaitLimit
	h, err := lock(c, ctx, k.mode)
	if h != nil {
		h.exposed.Store(true)
		h.values.Store(new(ctx)) // a copy, so that a refusal need not allocate one
		if o.Call.mayExpire {
			context.AfterFunc(h.grant.lease.Context(), h.expire)
		}
	}
	return h, err
}

// A queueKey selects the queue of a call. The queue is built from it alone, so no call can get
// another's settings.
type queueKey struct {
	key      string
	ttl      time.Duration
	settings Settings
	mode     Mode
	limit    int
}

func (o *Options) queueKey(key string, ttl time.Duration) queueKey {
	k := queueKey{key: key, ttl: ttl, settings: o.Settings, mode: Write}
	switch {
	case o.Limit != nil:
		k.mode = Permit
		k.limit = *o.Limit
	case o.Shared:
		k.mode = Read
		k.limit = math.MaxInt
	}
	// Settings without an effect do not separate calls.
	k.settings.Persistent = false
	if k.settings.NoRenewal {
		k.settings.MaxHold = 0
	}
	return k
}

type byKeyEntry = refmap.Entry[queueKey, caller]

// byKeyGroup returns the group in which the calls of Acquire with c and clock share queues, batches
// and timers, as the locks of a Keyed do. It lives as long as any of their Locks. A new one
// gets hooks.
func (c *client) byKeyGroup(clock clockwork.Clock, hooks Hooks) *group {
	return c.byKey.Get(weakmap.IdentityOf(clock), func() *group {
		g := newServerGroup(c, clock, hooks, batched)
		g.queues = &refmap.Map[queueKey, caller]{
			Retire: func(e *byKeyEntry) bool { return e.Value.queue.unused() },
		}
		return g
	})
}

// queueFor returns the queue for a call. If others may share it, it also returns its entry, which
// the caller must Unref.
func (g *group) queueFor(k queueKey, o *Options) (caller, *byKeyEntry, error) {
	call := &o.Call
	if o.WaitLimit.attempts() > 0 {
		c, err := g.newQueue(k, call, noParent{})
		return c, nil, err
	}
	e, err := g.queues.Ref(k, func(e *byKeyEntry) (err error) {
		e.Value, err = g.newQueue(k, call, e)
		return err
	})
	if err != nil {
		return caller{}, nil, err
	}
	return e.Value, e, nil
}

// newQueue creates a queue for its first call. It fails on an invalid argument.
func (g *group) newQueue(k queueKey, first *CallOptions, parent Parent) (caller, error) {
	guard.GrowStack[guard.CallerStack]() // that call is about to send a request
	cfg, b, err := g.open(k.key, k.key, k.ttl, k.settings)
	if err != nil {
		return caller{}, err
	}
	c := caller{cfg: cfg, backend: b}
	if k.mode != Write {
		c.queue = &gate{cfg: cfg, backend: b, parent: parent, mode: k.mode, limit: k.limit}
		return c, nil
	}
	l := new(Lock)
	l.bind(cfg, first, b, parent)
	c.queue = l
	return c, nil
}

// checkAcquire returns an error if an option is invalid for Acquire.
func (o *Options) checkAcquire(key string) error {
	switch {
	case o.Limit != nil && o.Shared:
		return fmt.Errorf("warlock: WithLimit and WithShared for key %s: use one of them: "+
			"a lock has either permits or readers", protocol.Quote(key))
	case o.Limit != nil:
		return o.Settings.checkSemaphore(key, *o.Limit)
	case o.Settings.Retention > 0:
		return fmt.Errorf("warlock: WithRetention for key %s: use a Mutex or a Keyed: "+
			"no later call can reuse a lock that Acquire or Do took", protocol.Quote(key))
	}
	return nil
}
