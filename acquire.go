package warlock

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
)

// Acquire waits for the lock named key and returns it.
//
//	lock, err := warlock.Acquire(ctx, client, "lock:invoice:42", 10*time.Second)
//	if err != nil {
//		return err
//	}
//	defer lock.Release(ctx)
//
// The key and the ttl mean the same as for [NewMutex], and Acquire waits and fails like
// [Mutex.LockContext]. The context bounds only the wait: the lock is renewed until it is
// released, unless [WithoutRenewal] is set. [WithShared] takes a read lock instead, and
// [WithLimit] one of several permits.
//
// Calls that pass the same client pointer share batches, timers and one subscription. If they
// also pass the same logger, an outage is logged in a few lines. Each call queues in Redis by
// itself: if many goroutines of a process wait for one key, a [Mutex] that they share is cheaper.
//
// Acquire does not panic on its arguments. It returns [ErrBadKey] for an unusable key, and a
// plain error for a bad client, ttl or combination of options. [WithRetention] is an error,
// because no later call could reuse the lock. Functions that make an option, such as
// [WithMaxWait], still panic on a bad value.
func Acquire(
	ctx context.Context, client redis.UniversalClient,
	key string, ttl time.Duration, opts ...Option,
) (*Lock, error) {
	o, err := applyOptions(opts)
	if err != nil {
		return nil, err
	}
	return newLock(lock.Acquire(ctx, client, key, ttl, o))
}

// TryAcquire is like [Acquire] but makes one attempt, as [Mutex.TryLockContext] does. If the
// lock is busy, it returns a nil Lock and [ErrNotAcquired], with a [BusyError] that names the
// holder. It ignores [WithRetry] and [WithMaxWait].
func TryAcquire(
	ctx context.Context, client redis.UniversalClient,
	key string, ttl time.Duration, opts ...Option,
) (*Lock, error) {
	o, err := applyOptions(opts)
	if err != nil {
		return nil, err
	}
	return newLock(lock.TryAcquire(ctx, client, key, ttl, o))
}

// A Lock is one acquisition by [Acquire] or [TryAcquire]. It has the methods of a [Lease].
// They may be called concurrently, and after Release.
//
// A Lock must be released, or it is renewed for as long as the process lives. The exception
// is a Lock acquired [WithoutRenewal], which may be dropped, or handed to another process by
// its ID. Its expiry is normal: nothing is logged, and observers receive [EventReleased]
// instead of [EventLost].
type Lock struct {
	hold *lock.Hold
}

func newLock(h *lock.Hold, err error) (*Lock, error) {
	if err != nil {
		return nil, err
	}
	return &Lock{h}, nil
}

// Release releases this acquisition and no other. A second call, or a call on a nil Lock,
// does nothing and returns [ErrNotHeld]. Otherwise Release behaves like
// [Mutex.UnlockContext]: it releases the lock even if ctx has ended, and returns
// [ErrLeaseLost] if the lease ended first.
func (l *Lock) Release(ctx context.Context) error {
	if l == nil || l.hold == nil {
		return ErrNotHeld
	}
	return l.hold.Release(ctx)
}

// ID returns the ID of the lease, with which any process can [Release] or [Extend] it.
func (l *Lock) ID() string { return l.lease().ID() }

// Fence returns the fencing token. See [Lease.Fence].
func (l *Lock) Fence() int64 { return l.lease().Fence() }

// Context returns a context that ends when the lock is released or lost. See [Lease.Context].
func (l *Lock) Context() context.Context { return l.lease().Context() }

// Deadline returns when the lease ends unless it is renewed. See [Lease.Deadline].
func (l *Lock) Deadline() time.Time { return l.lease().Deadline() }

// Extend makes the lease live for at least ttl from now. See [Lease.Extend].
func (l *Lock) Extend(ctx context.Context, ttl time.Duration) error {
	return l.lease().Extend(ctx, ttl)
}

// Wanted returns a channel that is closed when this Lock blocks a waiter. See [Lease.Wanted].
func (l *Lock) Wanted() <-chan struct{} { return l.lease().Wanted() }

func (l *Lock) lease() *Lease {
	if l == nil || l.hold == nil {
		panic("warlock: nil *Lock: check the error of Acquire or TryAcquire")
	}
	return (*Lease)(l.hold)
}
