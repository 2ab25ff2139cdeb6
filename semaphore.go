package warlock

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
)

// A Semaphore lets a limited number of goroutines work at once, in all processes together.
// Each of them holds a permit.
//
//	imports := warlock.NewSemaphore(client, "imports", 5, 10*time.Second)
//
//	err := imports.Do(ctx, func(ctx context.Context) error {
//		return importNext(ctx) // at most 5 at a time
//	})
//
// Its zero value is not usable: make it with [NewSemaphore]. It must not be
// copied after first use. Its methods may be called concurrently.
//
// Each permit has a lease of its own, which this process renews. If the process dies, its
// permits are free after at most 1 ttl.
//
// The limit belongs to the process that asks, and is not kept in Redis. So no count can be
// wrong after a crash, and a new version of a program may have another limit than the old one:
// a process gets a permit when fewer are held than its own limit. While the limits differ, a
// waiter with the lower limit also delays the waiters behind it.
//
// Waiters are served in FIFO order: the goroutines of one Semaphore in the order of their calls,
// and all requests in the order in which they reach Redis. A Semaphore requests permits for up
// to n goroutines at once, and the others wait in the process. A release wakes one waiter.
//
// A goroutine counts against the limit of its own Semaphore until it releases, even if its
// lease was lost.
//
// For a limit on each of many keys, such as one for each tenant, use [Acquire] with [WithLimit].
//
// A Semaphore and a Mutex with the same key exclude each other.
type Semaphore struct {
	semaphore lock.Semaphore
}

// NewSemaphore returns a Semaphore of n permits, none of which this process holds. The key and
// the ttl are those of [NewMutex].
//
// NewSemaphore panics if n is less than 1, and as NewMutex does. It panics with [WithMinHold],
// [WithRetention] and [QuorumPersistent], which mean nothing for a semaphore.
func NewSemaphore(
	client redis.UniversalClient, key string, n int, ttl time.Duration, opts ...Option,
) *Semaphore {
	s := new(Semaphore)
	s.semaphore.Init(client, key, n, ttl, newOptions(opts))
	return s
}

// Acquire takes a permit. It waits for one until ctx ends, and returns errors as
// [Mutex.LockContext] does. After an error, do not call Release: that would release the permit
// of another goroutine.
func (s *Semaphore) Acquire(ctx context.Context) error { return s.semaphore.Acquire(ctx) }

// TryAcquire tries once to take a permit, as [Mutex.TryLock] tries to lock. It reports false if
// all permits are held, or if others wait for one, and on any error. After false, do not call
// Release.
func (s *Semaphore) TryAcquire() bool { return s.semaphore.TryAcquire() }

// TryAcquireContext is TryAcquire, and returns an error if it is not known whether a permit is
// free. Call Release only after true.
func (s *Semaphore) TryAcquireContext(ctx context.Context) (bool, error) {
	return s.semaphore.TryAcquireContext(ctx)
}

// Release releases a permit that Acquire or TryAcquire has taken. It panics if this Semaphore
// has none. It logs errors as [Mutex.Unlock] does.
//
// Call Release once for each successful Acquire. Permits are interchangeable: lost ones are
// released first, and then the oldest. So [WithMaxHold] cannot tell which goroutine is stuck.
// For that, use Do, or the function [Acquire] with [WithLimit].
func (s *Semaphore) Release() { s.semaphore.Release() }

// ReleaseContext releases a permit as Release does. It returns errors, and waits, as
// [Mutex.UnlockContext] does.
func (s *Semaphore) ReleaseContext(ctx context.Context) error {
	return s.semaphore.ReleaseContext(ctx)
}

// Do takes a permit, runs fn, and releases the permit, as [Mutex.Do] does with a lock.
// [LeaseFrom] returns the lease of the permit.
func (s *Semaphore) Do(ctx context.Context, fn func(context.Context) error) error {
	return s.semaphore.Do(ctx, fn)
}

// TryDo tries once to take a permit, as TryAcquireContext does. If it gets one, it runs fn as Do
// does, and returns true and the error of that. It returns false, and does not run fn, if no
// permit is free, or if an error leaves that unknown.
func (s *Semaphore) TryDo(ctx context.Context, fn func(context.Context) error) (bool, error) {
	return s.semaphore.TryDo(ctx, fn)
}

// SetLimit changes the number of permits for what this process asks from now on, also for
// goroutines that wait already. Permits that are held stay held. SetLimit panics if n is less
// than 1.
func (s *Semaphore) SetLimit(n int) { s.semaphore.SetLimit(n) }
