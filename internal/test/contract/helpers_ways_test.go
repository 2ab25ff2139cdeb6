package contract_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These helpers run a test for each call that runs a function, and for each kind of lock.

type doCall = func(context.Context, contextCall) error

// A newDo returns a call that runs a function under locktest.Key, with a TTL of heldTTL.
type newDo func(*redis.Client, ...warlock.Option) doCall

const heldTTL = 3 * time.Second

// formsOfDo returns every call that runs a function under a lock, by name.
func formsOfDo() map[string]newDo {
	forms := map[string]newDo{
		"TryDo": func(c *redis.Client, opts ...warlock.Option) doCall {
			return func(ctx context.Context, fn contextCall) error {
				_, err := warlock.NewMutex(c, locktest.Key, heldTTL, opts...).TryDo(ctx, fn)
				return err
			}
		},
		"DoAll": func(c *redis.Client, opts ...warlock.Option) doCall {
			k := warlock.NewKeyed(c, locktest.Prefix, heldTTL, opts...)
			return func(ctx context.Context, fn contextCall) error {
				return k.DoAll(ctx, []string{"1", locktest.ID}, fn)
			}
		},
		"Semaphore": func(c *redis.Client, opts ...warlock.Option) doCall {
			return warlock.NewSemaphore(c, locktest.Key, 1, heldTTL, opts...).Do
		},
	}
	for name, newLocker := range locktest.Lockers {
		forms[name] = func(c *redis.Client, opts ...warlock.Option) doCall {
			return newLocker(c, heldTTL, opts...).Do
		}
	}
	for name, mode := range map[string][]warlock.Option{
		"by key":         nil,
		"by key, shared": {warlock.WithShared()},
		"by key, limit":  {warlock.WithLimit(1)},
	} {
		forms[name] = func(c *redis.Client, opts ...warlock.Option) doCall {
			return func(ctx context.Context, fn contextCall) error {
				return warlock.Do(ctx, c, locktest.Key, heldTTL, fn, slices.Concat(opts, mode)...)
			}
		}
		forms["TryDo "+name] = func(c *redis.Client, opts ...warlock.Option) doCall {
			return func(ctx context.Context, fn contextCall) error {
				_, err := warlock.TryDo(ctx, c, locktest.Key, heldTTL, fn, slices.Concat(opts, mode)...)
				return err
			}
		}
	}
	return forms
}

// eachDo runs test in a bubble for each of formsOfDo.
func eachDo(t *testing.T, test func(*testing.T, *redistest.Server, newDo)) {
	sample := redistest.Sample(formsOfDo(), "TryDo", "Keyed reads", "DoAll", "Semaphore", "by key")
	eachDoIn(t, sample, test)
}

func eachDoIn(
	t *testing.T, forms map[string]newDo, test func(*testing.T, *redistest.Server, newDo),
) {
	for name, form := range forms {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, form) })
		})
	}
}

// eachWaitingDo is like eachDo, without the tries.
func eachWaitingDo(t *testing.T, test func(*testing.T, *redistest.Server, newDo)) {
	forms := formsOfDo()
	maps.DeleteFunc(forms, func(name string, _ newDo) bool { return strings.HasPrefix(name, "Try") })
	eachDoIn(t, redistest.Sample(forms, "Mutex", "Keyed reads", "DoAll", "Semaphore"), test)
}

// An anyLock is the read or write side of any lock type, or a one-permit semaphore.
type anyLock struct {
	lock, unlock func(context.Context) error
	try          func(context.Context) (bool, error)
	reads        bool
	byKey        bool // all such locks of a client share a local queue
}

// tryErr makes one attempt and returns its error, which is nil if the lock is busy or acquired.
func (l anyLock) tryErr(ctx context.Context) error {
	_, err := l.try(ctx)
	return err
}

type newAnyLock func(client redis.UniversalClient, opts ...warlock.Option) anyLock

func anyLocks() map[string]newAnyLock {
	const ttl = 30 * time.Second
	kinds := map[string]newAnyLock{
		"Semaphore": func(client redis.UniversalClient, opts ...warlock.Option) anyLock {
			s := warlock.NewSemaphore(client, locktest.Key, 1, ttl, opts...)
			return anyLock{lock: s.Acquire, unlock: s.ReleaseContext, try: s.TryAcquireContext}
		},
	}
	kinds["Acquire"] = func(client redis.UniversalClient, opts ...warlock.Option) anyLock {
		var held atomic.Pointer[warlock.Lock]
		keep := func(l *warlock.Lock, err error) error {
			if err == nil {
				held.Store(l)
			}
			return err
		}
		return anyLock{
			byKey: true,
			lock: func(ctx context.Context) error {
				return keep(warlock.Acquire(ctx, client, locktest.Key, ttl, opts...))
			},
			unlock: func(ctx context.Context) error { return held.Load().Release(ctx) },
			try: func(ctx context.Context) (bool, error) {
				err := keep(warlock.TryAcquire(ctx, client, locktest.Key, ttl, opts...))
				if errors.Is(err, warlock.ErrNotAcquired) {
					return false, nil
				}
				return err == nil, err
			},
		}
	}
	for name, newLocker := range locktest.Lockers {
		kinds[name] = func(client redis.UniversalClient, opts ...warlock.Option) anyLock {
			f := newLocker(client, ttl, opts...)
			return anyLock{f.LockContext, f.UnlockContext, f.TryLockContext, f.IsReader(), false}
		}
	}
	return kinds
}

type anyLockTest = func(t *testing.T, s *redistest.Server, newLock newAnyLock)

func eachLock(t *testing.T, test anyLockTest) { eachLockIn(t, anyLocks(), test) }

func sampledLocks(t *testing.T, test anyLockTest) {
	eachLockIn(t, redistest.Sample(anyLocks(), "Mutex", "Semaphore"), test)
}

func eachLockIn(t *testing.T, kinds map[string]newAnyLock, test anyLockTest) {
	for name, newLock := range kinds {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, newLock) })
		})
	}
}
