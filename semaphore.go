package warlock

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
)

// A Semaphore limits how many goroutines, across all processes, do something at the
// same time. Each of them holds one permit, with a lease of its own. A permit whose
// lease was lost still counts against its own Semaphore until it is released,
// except with [WithoutRenewal]. Waiters are served in FIFO order. Fencing tokens
// are of no use here, because holders run concurrently.
//
// Create a Semaphore with [NewSemaphore]. It is safe for concurrent use and must
// not be copied. It excludes a [Mutex] with the same key. For a limit on each of
// many keys, use [Do] with [WithLimit].
//
// The limit is not stored in Redis: a process gets a permit when fewer than its own
// limit are held. So a rollout can change the limit, but meanwhile a waiter with
// the lower one delays those behind it.
type Semaphore struct {
	semaphore lock.Semaphore
}

// NewSemaphore returns a Semaphore with n permits. See [NewMutex] for key and
// ttl. A Semaphore cannot use a quorum.
//
// NewSemaphore panics in the same cases as NewMutex, if n is less than 1, or if
// [WithMinHold], [WithRetention] or [QuorumPersistent] is set.
func NewSemaphore(
	client redis.UniversalClient, key string, n int, ttl time.Duration, opts ...Option,
) *Semaphore {
	s := new(Semaphore)
	s.semaphore.Init(client, key, n, ttl, newOptions(opts))
	return s
}

// WithMaxWait returns the same semaphore with another limit on the wait. See
// [Mutex.WithMaxWait].
func (s *Semaphore) WithMaxWait(d time.Duration) *Semaphore {
	return &Semaphore{semaphore: s.semaphore.WithMaxWait(lock.NewWaitLimit(d))}
}

// Acquire takes a permit, or returns an error, after which the caller must not call
// Release. See [Mutex.LockContext].
func (s *Semaphore) Acquire(ctx context.Context) error { return s.semaphore.Acquire(ctx) }

// TryAcquire tries to take a permit. It fails if all are held or others are
// waiting. See [Mutex.TryLock].
func (s *Semaphore) TryAcquire() bool { return s.semaphore.TryAcquire() }

// TryAcquireContext is like TryAcquire but returns errors. See
// [Mutex.TryLockContext].
func (s *Semaphore) TryAcquireContext(ctx context.Context) (bool, error) {
	return s.semaphore.TryAcquireContext(ctx)
}

// Release releases a permit. It panics if s holds none, and logs errors as
// [Mutex.Unlock] does.
//
// Permits are interchangeable: Release releases a lost one first, and otherwise the
// oldest, which need not be the caller's. So with [WithoutRenewal], release either
// all permits or none. To release a particular one, use [Acquire] with [WithLimit].
func (s *Semaphore) Release() { s.semaphore.Release() }

// ReleaseContext is like Release but returns errors. See [Mutex.UnlockContext].
func (s *Semaphore) ReleaseContext(ctx context.Context) error {
	return s.semaphore.ReleaseContext(ctx)
}

// Do calls fn while holding a permit. [LeaseFrom] returns the permit's lease.
// See [Mutex.Do], except that fn cannot release this permit.
func (s *Semaphore) Do(ctx context.Context, fn func(context.Context) error) error {
	return s.semaphore.Do(ctx, fn)
}

// TryDo is like Do but does not wait for a permit, and reports whether fn ran.
// See [Mutex.TryDo].
func (s *Semaphore) TryDo(ctx context.Context, fn func(context.Context) error) (bool, error) {
	return s.semaphore.TryDo(ctx, fn)
}

// SetLimit changes the limit of s to n, for waiting goroutines as well as future
// calls. It does not revoke held permits. SetLimit panics if n is less than 1.
func (s *Semaphore) SetLimit(n int) { s.semaphore.SetLimit(n) }
