package warlocktest_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// inEachMode is withBoth for each mode of Acquire.
func inEachMode(t *testing.T, test func(*testing.T, *warlocktest.Redis, ...warlock.Option)) {
	for name, mode := range map[string][]warlock.Option{
		"exclusive": nil, "shared": {warlock.WithShared()}, "limit": {warlock.WithLimit(2)},
	} {
		t.Run(name, func(t *testing.T) {
			withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
				test(t, r, slices.Concat(o, mode)...)
			})
		})
	}
}

func acquire(t *testing.T, client *redis.Client, key string, o ...warlock.Option) *warlock.Lock {
	t.Helper()
	l, err := warlock.TryAcquire(t.Context(), client, key, ttl, o...)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestAcquireWaitsForHold(t *testing.T) {
	inEachMode(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		client, release := r.Client(), r.Hold(key)
		_, err := warlock.TryAcquire(t.Context(), client, key, ttl, o...)
		if !errors.Is(err, warlock.ErrNotAcquired) {
			t.Fatalf("TryAcquire: %v", err)
		}
		done := runAsync(func() error {
			l, err := warlock.Acquire(t.Context(), client, key, ttl, o...)
			return errors.Join(err, l.Release(t.Context()))
		})
		waitQueued(t, r, 1)
		r.Advance(2 * ttl)
		waitQueued(t, r, 1)
		release()
		if err := wait(t, done, "Acquire returns"); err != nil {
			t.Error(err)
		}
	})
}

func TestAcquiredLockIsLost(t *testing.T) {
	for name, c := range map[string]struct {
		lose   func(*warlocktest.Redis, string)
		within time.Duration
	}{
		"Steal":  {(*warlocktest.Redis).Steal, ttl / 3},
		"Expire": {(*warlocktest.Redis).Expire, ttl / 3},
		"Down":   {func(r *warlocktest.Redis, _ string) { r.Down() }, ttl},
	} {
		t.Run(name, func(t *testing.T) {
			inEachMode(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
				l := acquire(t, r.Client(), key, o...)
				c.lose(r, key)
				r.Advance(c.within)
				if cause := context.Cause(l.Context()); !errors.Is(cause, warlock.ErrLeaseLost) {
					t.Errorf("the cause is %v", cause)
				}
				r.Up()
				if err := l.Release(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
					t.Errorf("Release: %v", err)
				}
			})
		})
	}
}

func TestAdvanceLetsALockExpire(t *testing.T) {
	inEachMode(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		l := acquire(t, r.Client(), key, append(o, warlock.WithoutRenewal())...)
		r.Advance(ttl - time.Millisecond)
		wait(t, l.Context().Done(), "the lease ends")
		other := warlock.NewMutex(r.Client(), key, ttl)
		if other.TryLock() {
			t.Fatal("the lock is free before its ttl")
		}
		r.Advance(time.Millisecond)
		r.Hold(key)
	})
}

// Locks on one client share timers only if they use the same clock.
func TestLocksOnTwoClocks(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		client := r.Client()
		onRealClock, err := warlock.Acquire(t.Context(), client, "other", 3*ttl)
		if err != nil {
			t.Fatal(err)
		}
		defer onRealClock.Release(t.Context())
		l := acquire(t, client, key, warlock.WithClock(r.Clock()))
		r.Advance(2 * ttl)
		if err := l.Release(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestAdvanceRenewsManyLocks(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		holdMany(t, r, 1000, warlock.WithClock(r.Clock()))
	})
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) { holdMany(t, r, 100) })
}

// holdMany holds n Locks, of all modes, for longer than their ttl.
func holdMany(t *testing.T, r *warlocktest.Redis, n int, o ...warlock.Option) {
	modes := [][]warlock.Option{nil, {warlock.WithShared()}, {warlock.WithLimit(2)}}
	client, locks := r.Client(), make([]*warlock.Lock, n)
	for i := range locks {
		locks[i] = acquire(t, client, fmt.Sprint("job:", i), slices.Concat(o, modes[i%3])...)
	}
	r.Advance(ttl + time.Millisecond)
	lost := 0
	for _, l := range locks {
		if l.Release(t.Context()) != nil {
			lost++
		}
	}
	if lost > 0 {
		t.Errorf("%d of %d Locks were lost", lost, n)
	}
}

// A renewal is sent at a random time and then waits for a batch. Whatever that time is, the
// holder learns of a loss within a third of the ttl.
func TestEveryLossIsNoticedInAThirdOfTheTTL(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		const ttl = time.Second // the batch delay is the largest share of this ttl
		client := r.Client()
		for range 100 {
			l, err := warlock.Acquire(t.Context(), client, key, ttl)
			if err != nil {
				t.Fatal(err)
			}
			r.Expire(key)
			r.Advance(ttl / 3)
			if l.Context().Err() == nil {
				t.Fatal("the holder has not noticed the loss")
			}
			_ = l.Release(t.Context()) // the lease is lost
		}
	})
}
