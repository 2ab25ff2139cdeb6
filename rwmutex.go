package warlock

import (
	"context"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
)

// An RWMutex is a distributed reader/writer lock. It can be held by any number of
// readers, in any number of processes, or by a single writer. Both exclude a
// [Mutex] with the same key. Within a process, it synchronizes as [sync.RWMutex]
// does, even if a lease is lost.
//
// Create an RWMutex with [NewRWMutex]. It is safe for concurrent use and must not
// be copied.
//
// Readers and writers wait in one FIFO queue, and consecutive readers get the lock
// together. A waiting writer blocks later readers, which prohibits recursive
// read-locking.
//
// The readers of one RWMutex share one lease. Further readers usually join it
// without a round trip.
type RWMutex struct {
	_         noCopy
	lock      *lock.Lock
	waitLimit lock.WaitLimit
}

// NewRWMutex returns an unlocked RWMutex. It takes the same arguments and panics
// in the same cases as [NewMutex].
func NewRWMutex(
	client redis.UniversalClient, key string, ttl time.Duration, opts ...Option,
) *RWMutex {
	o := newOptions(opts)
	return &RWMutex{lock: lock.New(client, key, ttl, o), waitLimit: o.WaitLimit}
}

// WithMaxWait returns the same lock with another limit on the wait. See
// [Mutex.WithMaxWait].
func (rw *RWMutex) WithMaxWait(d time.Duration) *RWMutex {
	return &RWMutex{lock: rw.lock, waitLimit: lock.NewWaitLimit(d)}
}

// Lock locks rw for writing. See [Mutex.Lock].
func (rw *RWMutex) Lock() { rw.lock.Lock(lock.Write) }

// LockContext locks rw for writing, or returns an error. See [Mutex.LockContext].
func (rw *RWMutex) LockContext(ctx context.Context) error {
	return rw.lock.LockContext(ctx, lock.Write, rw.waitLimit)
}

// TryLock tries to lock rw for writing. See [Mutex.TryLock].
func (rw *RWMutex) TryLock() bool { return rw.lock.TryLock(lock.Write, rw.waitLimit) }

// TryLockContext is like TryLock but returns errors. See [Mutex.TryLockContext].
func (rw *RWMutex) TryLockContext(ctx context.Context) (bool, error) {
	return rw.lock.TryLockContext(ctx, lock.Write, rw.waitLimit)
}

// Unlock unlocks rw for writing. It panics if rw is not locked for writing. See
// [Mutex.Unlock].
func (rw *RWMutex) Unlock() { rw.lock.Unlock(lock.Write) }

// UnlockContext is like Unlock but returns errors. See [Mutex.UnlockContext].
func (rw *RWMutex) UnlockContext(ctx context.Context) error {
	return rw.lock.UnlockContext(ctx, lock.Write)
}

// Do calls fn with rw locked for writing. See [Mutex.Do].
func (rw *RWMutex) Do(ctx context.Context, fn func(context.Context) error) error {
	return rw.lock.Do(ctx, lock.Write, rw.waitLimit, fn)
}

// TryDo is like Do but does not wait for the lock, and reports whether fn ran.
// See [Mutex.TryDo].
func (rw *RWMutex) TryDo(ctx context.Context, fn func(context.Context) error) (bool, error) {
	return rw.lock.TryDo(ctx, lock.Write, rw.waitLimit, fn)
}

// RDo calls fn with rw locked for reading. See [Mutex.Do].
func (rw *RWMutex) RDo(ctx context.Context, fn func(context.Context) error) error {
	return rw.lock.Do(ctx, lock.Read, rw.waitLimit, fn)
}

// Yield releases the lock if it is unlocked but retained. See [Mutex.Yield].
func (rw *RWMutex) Yield(ctx context.Context) error { return rw.lock.Yield(ctx) }

// Lease returns the writer's lease, or nil if rw is not locked for writing. See
// [Mutex.Lease].
func (rw *RWMutex) Lease() *Lease { return (*Lease)(rw.lock.Held(lock.Write)) }

// RLock locks rw for reading. It blocks and panics as [Mutex.Lock] does.
func (rw *RWMutex) RLock() { rw.lock.Lock(lock.Read) }

// RLockContext locks rw for reading, or returns an error. See [Mutex.LockContext].
func (rw *RWMutex) RLockContext(ctx context.Context) error {
	return rw.lock.LockContext(ctx, lock.Read, rw.waitLimit)
}

// TryRLock tries to lock rw for reading. It fails if a writer holds or awaits the
// lock. See [Mutex.TryLock].
func (rw *RWMutex) TryRLock() bool { return rw.lock.TryLock(lock.Read, rw.waitLimit) }

// TryRLockContext is like TryRLock but returns errors. See
// [Mutex.TryLockContext].
func (rw *RWMutex) TryRLockContext(ctx context.Context) (bool, error) {
	return rw.lock.TryLockContext(ctx, lock.Read, rw.waitLimit)
}

// RUnlock undoes a single RLock call. It panics if rw is not locked for reading.
// Only the last reader of rw contacts Redis, to release the lease.
func (rw *RWMutex) RUnlock() { rw.lock.Unlock(lock.Read) }

// RUnlockContext is like RUnlock but returns errors, as [Mutex.UnlockContext] does.
// Readers are indistinguishable, so a lost lease is released by, and reported to,
// the next reader that unlocks.
func (rw *RWMutex) RUnlockContext(ctx context.Context) error {
	return rw.lock.UnlockContext(ctx, lock.Read)
}

// RLocker returns a [sync.Locker] whose Lock and Unlock methods call rw.RLock
// and rw.RUnlock.
func (rw *RWMutex) RLocker() sync.Locker { return &locker{rw.RLock, rw.RUnlock} }

// RLease returns the lease that the readers of rw share, or nil if it has none. Its
// fencing token is higher than every earlier writer's. It ends when the last reader
// unlocks. [WithMaxHold], and the TTL under [WithoutRenewal], count from when the
// latest reader joined.
func (rw *RWMutex) RLease() *Lease { return (*Lease)(rw.lock.Held(lock.Read)) }

// A locker adapts a pair of functions to sync.Locker.
type locker struct{ lock, unlock func() }

func (l *locker) Lock()   { l.lock() }
func (l *locker) Unlock() { l.unlock() }
