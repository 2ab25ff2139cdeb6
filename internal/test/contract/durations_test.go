package contract_test

import (
	"context"
	"errors"
	"math"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The longest durations that a caller can give.

const (
	year    = 365 * 24 * time.Hour
	longest = time.Duration(math.MaxInt64)
)

func TestLongestTTL(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		for _, ttl := range []time.Duration{year + 1, longest} {
			for name, f := range map[string]func(){
				"NewMutex":   func() { warlock.NewMutex(client, locktest.Key, ttl) },
				"NewRWMutex": func() { warlock.NewRWMutex(client, locktest.Key, ttl) },
				"NewKeyed":   func() { warlock.NewKeyed(client, locktest.Prefix, ttl) },
			} {
				says := locktest.PanicOf(f)
				if says == "" {
					t.Errorf("%s with a ttl of %v does not panic", name, ttl)
				}
				locktest.Contains(t, says, "warlock: ", `"invoice:`, ttl.String(), "at most 8760h0m0s", "a year", "renewed")
			}
		}

		m := warlock.NewMutex(client, locktest.Key, year)
		rw, k := warlock.NewRWMutex(client, "rw", year), warlock.NewKeyed(client, locktest.Prefix, year)
		l := locktest.Lock(t, m)
		if left := time.Until(l.Deadline()); left < year*9/10 || left > year {
			t.Errorf("a lease of a year has a deadline in %v", left)
		}
		if left := s.TTL(locktest.Key); left < year*9/10 || left > year {
			t.Errorf("a key of a year has %v to live", left)
		}
		for _, ttl := range []time.Duration{year + 1, longest} {
			for name, err := range map[string]error{
				"Lease.Extend": l.Extend(t.Context(), ttl),
				"Extend":       warlock.Extend(t.Context(), client, locktest.Key, l.ID(), ttl),
			} {
				if err == nil {
					t.Errorf("%s by %v returned no error", name, ttl)
					continue
				}
				locktest.Contains(t, err.Error(), `"invoice:42"`, "at most 8760h0m0s")
			}
		}
		if err := l.Extend(t.Context(), year); err != nil {
			t.Errorf("Extend by a year: %v", err)
		}
		locktest.Unlock(t, m)
		locktest.RLock(t, rw)
		rw.RUnlock()
		k.Lock("43")
		k.Unlock("43")
		locktest.OnlyFence(t, s)
	})
}

// A waiter whose pauses are that long is woken with the lock all the same.
func TestLongestWait(t *testing.T) {
	for name, d := range map[string]time.Duration{"longest": longest, "half": longest/2 + 1, "shorter": longest - time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				holder := locktest.NewMutex(s, locktest.Long)
				client := s.Client()
				count := redistest.CountScripts(client)
				waiting := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithRetry(0, d))
				locktest.Lock(t, holder)
				done := locktest.Result(func() error { return waiting.LockContext(locktest.Within(t)) })
				redistest.Eventually(t, func() bool { return count.Load() >= 2 }, "the waiter asks, and again when its mailbox is open")
				locktest.Unlock(t, holder)
				if err := locktest.Wait(t, done, "the waiter is woken"); err != nil {
					t.Fatal(err)
				}
				locktest.Unlock(t, waiting)
				locktest.OnlyFence(t, s)
			})
		})
	}
}

// Nobody wakes a waiter whose lock was taken by SET NX: it asks, within the ttl
// or when the holder's key expires, if that is sooner.
func TestLongestWaitForAPlainHolder(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		s.Do("SET", locktest.Key, "a process that died", "PX", 50)
		m := locktest.NewMutex(s, locktest.Long, warlock.WithRetry(0, longest))
		done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
		if s.Mini != nil {
			s.Expire(locktest.Key)
		}
		if err := locktest.Wait(t, done, "the lock is taken over"); err != nil {
			t.Error(err)
		}
	})
}

func TestLongestPauseOfLimitedTries(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
		client := s.Client(func(o *redis.Options) { o.MaxRetries = -1 })
		count := redistest.CountScripts(client)
		m := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithRetry(math.MaxInt, longest))
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Result(func() error { return m.LockContext(ctx) })
		redistest.Eventually(t, func() bool { return count.Load() >= 1 }, "it has tried")
		tries := count.Load()
		locktest.LockOnce(t, warlock.NewMutex(s.Client(), "other", locktest.Long)) // time enough for another try, if the pause were over
		if count.Load() > tries+1 {
			t.Errorf("%d tries, want 1, or 2 by its source and its hash", count.Load())
		}
		cancel()
		if err := locktest.Wait(t, done, "LockContext returns"); !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
	})
}

// That is no limit.
func TestLongestMaxHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 9 * time.Second
		m := locktest.NewMutex(s, ttl, warlock.WithMaxHold(longest))
		renewals(t, s, locktest.Lock(t, m), ttl, 10)
		locktest.Unlock(t, m)

		rw := locktest.NewRW(s, ttl, warlock.WithMaxHold(longest))
		l := locktest.RLock(t, rw)
		for range 2 {
			renewals(t, s, l, ttl, 5)
			locktest.RLock(t, rw) // another reader may still join
			locktest.RUnlock(t, rw)
		}
		if err := l.Context().Err(); err != nil || rw.RLease() != l {
			t.Errorf("the lease has ended: %v", err)
		}
		locktest.RUnlock(t, rw)
		locktest.OnlyFence(t, s)
	})
}
