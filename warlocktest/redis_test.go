package warlocktest_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/warlocktest"
)

// Each fault ends a lease in the documented time, with the cause that a real server would give.
func TestLoss(t *testing.T) {
	for name, c := range map[string]struct {
		fault  func(*warlocktest.Redis)
		within time.Duration
		cause  error
	}{
		"Steal":  {func(r *warlocktest.Redis) { r.Steal(key) }, ttl / 3, lease.ErrTaken},
		"Expire": {func(r *warlocktest.Redis) { r.Expire(key) }, ttl / 3, lease.ErrTaken},
		"Down":   {(*warlocktest.Redis).Down, ttl, lease.ErrRenewalFailed},
		"Freeze": {(*warlocktest.Redis).Freeze, ttl, warlock.ErrLeaseLost},
	} {
		for kind, newLock := range kinds {
			t.Run(name+"/"+kind, func(t *testing.T) {
				withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
					err := newLock(r.Client(), o...)(t.Context(), func(ctx context.Context) error {
						c.fault(r)
						r.Advance(c.within)
						wantErr(t, context.Cause(ctx), c.cause)
						r.Up()
						return nil
					})
					wantErr(t, err, warlock.ErrLeaseLost)
				})
			})
		}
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

// No line waits for a summary, which would come after the test has ended.
func TestEachLostLeaseIsLoggedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) })
		r := warlocktest.Start(t)
		log := new(strings.Builder)
		logger := slog.New(slog.NewTextHandler(log, nil))
		k := warlock.NewKeyed(r.Client(), "lock:", ttl, warlock.WithoutRenewal(),
			warlock.WithClock(r.Clock()), warlock.WithLogger(logger))
		for _, id := range []string{"a", "b", "c"} {
			k.Lock(id)
			defer k.Unlock(id)
		}
		r.Advance(ttl)
		synctest.Wait()
		if n := strings.Count(log.String(), "lease lost while"); n != 3 {
			t.Errorf("got %d lines for 3 lost leases:\n%s", n, log)
		}
	})
}

// A stolen lock stays held until Expire, whatever the key held before.
func TestStealLastsUntilExpire(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		wantErr(t, r.Client().LPush(t.Context(), key, "x").Err(), nil)
		r.Steal(key)
		r.Advance(time.Hour)
		done := start(t, warlock.NewMutex(r.Client(), key, ttl, o...).Do)
		r.WaitForWaiters(key, 1)
		r.Expire(key)
		r.Advance(4 * time.Second)
		wantResult(t, done, nil)
	})
}

// Expire removes all readers and leaves only the fence key, with or without a hash tag.
func TestExpireReaders(t *testing.T) {
	for _, key := range []string{"invoice:42", "invoice:{42}:lock"} {
		withStart(t, func(t *testing.T, r *warlocktest.Redis) {
			r.HoldShared(key)
			r.HoldShared(key)
			r.Expire(key)
			keys := r.Client().Keys(t.Context(), "*").Val()
			if len(keys) != 1 || !strings.HasSuffix(keys[0], ":fence") {
				t.Errorf("the server has %q", keys)
			}
		})
	}
}

// A test may call all methods while the code under test uses the locks.
func TestConcurrentUse(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		ctx, cancel := context.WithCancel(t.Context())
		var group sync.WaitGroup
		defer group.Wait()
		defer cancel()
		ids := warlock.NewKeyed(r.Client(), "id:", ttl, warlock.WithClock(r.Clock()))
		for i := range 4 {
			group.Go(func() {
				for range 50 {
					_ = ids.Do(ctx, fmt.Sprint(i%2), noop) // fails during the faults
				}
			})
		}
		for range 3 {
			r.Steal("id:1")
			r.Advance(ttl)
			r.Expire("id:1")
			r.Hold("another")() // fails the test unless Redis works
			r.Down()
			r.Advance(time.Second)
			r.Up()
		}
	})
}

// Consecutive bubbles share no go-redis state, even with many concurrent calls.
func TestConsecutiveBubbles(t *testing.T) {
	for range 3 {
		warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
			client := r.Client()
			client.AddHook(dialHook(func() error {
				time.Sleep(time.Millisecond) // so that the calls overlap
				return nil
			}))
			concurrently(200, func() { wantErr(t, client.Get(t.Context(), key).Err(), redis.Nil) })
		})
	}
}

// concurrently makes n concurrent calls to f.
func concurrently(n int, f func()) {
	var group sync.WaitGroup
	for range n {
		group.Go(f)
	}
	group.Wait()
}

// In a bubble, Clock panics with a hint.
func TestClockInABubble(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		defer func() {
			if text := fmt.Sprint(recover()); !strings.Contains(text, "omit warlock.WithClock") {
				t.Errorf("Clock panics with %q", text)
			}
		}()
		r.Clock()
	})
}

// A lock with WithReplicas is acquired and renewed normally.
func TestReplicas(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		do := kinds["Mutex"](r.Client(), warlock.WithClock(r.Clock()), warlock.WithReplicas(2))
		wantErr(t, advanceUnder(t, r, do, 2*ttl), nil)
	})
}

// Quorum locks are renewed during Advance, whatever the order of their servers, and
// while one is down.
func TestQuorum(t *testing.T) {
	withStart(t, func(t *testing.T, a *warlocktest.Redis) {
		b, c := warlocktest.Start(t), warlocktest.Start(t)
		newQuorum := func(key string, clients ...redis.UniversalClient) *warlock.Mutex {
			return warlock.NewQuorumMutex(clients, key, ttl, warlock.WithClock(a.Clock()))
		}
		other := newQuorum("other", c.Client(), b.Client(), a.Client())
		other.Lock()
		mu := newQuorum(key, a.Client(), b.Client(), c.Client())
		wantErr(t, advanceUnder(t, a, mu.Do, 2*ttl), nil)
		c.Down()
		wantErr(t, advanceUnder(t, a, mu.Do, 2*ttl), nil)
		wantErr(t, other.UnlockContext(t.Context()), nil)
	})
}
