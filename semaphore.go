package warlock

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
)

// A Semaphore limits how many goroutines, across all processes, do something at
// the same time. Each of them holds one permit.
//
//	imports := warlock.NewSemaphore(client, "lock:imports", 5, 10*time.Second)
//	err := imports.Do(ctx, importNext) // at most 5 at a time
//
// Create a Semaphore with [NewSemaphore]; the zero value is not usable. A
// Semaphore is safe for concurrent use and must not be copied after first use.
// It excludes a Mutex with the same key. For a limit on each of many keys, such
// as one per tenant, use [Do] with [WithLimit].
//
// Each permit has its own lease. If a process crashes, its permits expire after
// the TTL. A permit whose lease was lost still counts against its own Semaphore
// until it is released, except with [WithoutRenewal]. Fencing tokens are of no use
// here, because permits that are held at the same time have different tokens, in
// no particular order.
//
// The limit is not stored in Redis: a process gets a permit when fewer than its
// own limit are held. A crash therefore cannot corrupt the count, and a rollout
// can change the limit. While limits differ, a waiter with the lower limit also
// delays the waiters behind it.
//
// Waiters are served in FIFO order: the goroutines of one Semaphore in the order
// of their calls, and all requests in the order in which they reach Redis. A
// Semaphore requests permits for up to n goroutines at once, while the rest wait
// locally. A release wakes one waiter.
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
	return &Semaphore{semaphore: s.semaphore.WithMaxWait(lock.NewMaxWait(d))}
}

// Acquire takes a permit. It waits and returns errors as [Mutex.LockContext]
// does. Do not call Release after an error, because that would release another
// goroutine's permit.
func (s *Semaphore) Acquire(ctx context.Context) error { return s.semaphore.Acquire(ctx) }

// TryAcquire tries to take a permit without waiting and reports whether it
// succeeded. It fails if all permits are held or others are waiting, and on any
// error. Call Release only if it returned true. See [Mutex.TryLock].
func (s *Semaphore) TryAcquire() bool { return s.semaphore.TryAcquire() }

// TryAcquireContext is like TryAcquire but returns errors. See
// [Mutex.TryLockContext].
func (s *Semaphore) TryAcquireContext(ctx context.Context) (bool, error) {
	return s.semaphore.TryAcquireContext(ctx)
}

// Release releases a permit. Call it once for each successful Acquire or
// TryAcquire. It panics if s holds no permit, and logs errors as [Mutex.Unlock]
// does.
//
// Permits are interchangeable: Release releases a lost one first, and otherwise
// the oldest, which need not be the caller's. [WithMaxHold] therefore cannot
// single out a stuck goroutine. If you need that, use the function [Do] or
// [Acquire] with [WithLimit]. With [WithoutRenewal], release either all permits or
// none: each one that is left to expire takes the place of a later Release.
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
