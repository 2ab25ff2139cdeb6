package warlocktest_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// withStart runs test with a Redis from Start. It uses a bubble, so that the
// real-time pauses in Advance do not depend on the machine.
func withStart(t *testing.T, test func(*testing.T, *warlocktest.Redis)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // let the locks' goroutines exit
		test(t, warlocktest.Start(t))
	})
}

// withBoth runs test once with Start and once with Bubble, passing the options that
// a lock needs in each.
func withBoth(t *testing.T, test func(*testing.T, *warlocktest.Redis, ...warlock.Option)) {
	t.Helper()
	t.Run("Start", func(t *testing.T) {
		withStart(t, func(t *testing.T, r *warlocktest.Redis) {
			test(t, r, warlock.WithClock(r.Clock()))
		})
	})
	t.Run("Bubble", func(t *testing.T) {
		warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) { test(t, r) })
	})
}

// waitLost waits for the lease to end and checks that it was lost.
func waitLost(t *testing.T, l *warlock.Lease) {
	t.Helper()
	wait(t, l.Context().Done(), "the lease ends")
	if cause := context.Cause(l.Context()); !errors.Is(cause, warlock.ErrLeaseLost) {
		t.Errorf("the cause is %v", cause)
	}
}

// pay is a typical handler: it works under a lock until the lock is lost. It
// signals on working once it holds the lock.
func pay(ctx context.Context, mu *warlock.Mutex, working chan<- struct{}) error {
	return mu.Do(ctx, func(ctx context.Context) error {
		working <- struct{}{}
		<-ctx.Done() // long-running work
		return ctx.Err()
	})
}

// A handler that loses its lock notices at its next renewal.
func TestHandlerLosesItsLock(t *testing.T) {
	losses := map[string]func(*warlocktest.Redis){
		"Steal":  func(r *warlocktest.Redis) { r.Steal(key) },
		"Expire": func(r *warlocktest.Redis) { r.Expire(key) },
	}
	for name, lose := range losses {
		t.Run(name, func(t *testing.T) {
			withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
				mu := warlock.NewMutex(r.Client(), key, ttl, o...)
				working := make(chan struct{})
				done := runAsync(func() error { return pay(t.Context(), mu, working) })
				<-working
				lose(r)
				r.Advance(ttl/3 + time.Millisecond)
				if err := wait(t, done, "pay returns"); !errors.Is(err, warlock.ErrLeaseLost) {
					t.Errorf("the handler returned %v", err)
				}
			})
		})
	}
}

// A stolen lock stays held until Expire.
func TestStealLastsUntilExpire(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		r.Steal(key)
		r.Steal(key)
		r.Advance(time.Hour)
		mu := warlock.NewMutex(r.Client(), key, ttl, o...)
		if mu.TryLock() {
			t.Error("a stolen lock is free")
		}
		locked := runAsync(func() error { return mu.LockContext(t.Context()) })
		r.Expire(key)
		r.Advance(5 * time.Second)
		if err := wait(t, locked, "the waiter gets the lock"); err != nil {
			t.Error(err)
		}
		mu.Unlock()
	})
}

// Steal overwrites a key of any type.
func TestStealOverwritesAnyType(t *testing.T) {
	t.Parallel()
	r := warlocktest.Start(t)
	client := r.Client()
	if err := client.LPush(t.Context(), key, "x").Err(); err != nil {
		t.Fatal(err)
	}
	r.Steal(key)
	if err := client.Get(t.Context(), key).Err(); err != nil {
		t.Error(err)
	}
}

// Expire removes all readers and leaves only the fence key, with or without a hash
// tag.
func TestExpireReaders(t *testing.T) {
	for _, key := range []string{"invoice:42", "invoice:{42}:lock"} {
		t.Run(key, func(t *testing.T) {
			withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
				var readers []*warlock.RWMutex
				for range 3 {
					rw := warlock.NewRWMutex(r.Client(), key, ttl, o...)
					rw.RLock()
					readers = append(readers, rw)
				}
				r.Expire(key)
				keys := r.Client().Keys(t.Context(), "*").Val()
				if len(keys) != 1 || !strings.HasSuffix(keys[0], ":fence") {
					t.Errorf("the server has %q", keys)
				}
				if !warlock.NewMutex(r.Client(), key, ttl, o...).TryLock() {
					t.Error("the lock is not free")
				}
				r.Advance(ttl)
				for _, rw := range readers {
					err := rw.RUnlockContext(t.Context())
					if !errors.Is(err, warlock.ErrLeaseLost) {
						t.Errorf("a reader unlocks: %v", err)
					}
				}
			})
		})
	}
}

// Both Expire and Steal end the leases of all permits. Only Expire frees them.
func TestLossOfPermits(t *testing.T) {
	for name, lose := range map[string]func(*warlocktest.Redis, string){
		"Expire": (*warlocktest.Redis).Expire, "Steal": (*warlocktest.Redis).Steal,
	} {
		t.Run(name, func(t *testing.T) {
			withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
				sem := warlock.NewSemaphore(r.Client(), key, 2, ttl, o...)
				holds, ended := make(chan bool), make(chan error)
				for range 2 {
					go func() {
						ended <- sem.Do(context.Background(), func(ctx context.Context) error {
							holds <- true
							<-ctx.Done()
							return ctx.Err()
						})
					}()
				}
				<-holds
				<-holds
				lose(r, key)
				r.Advance(ttl)
				for range 2 {
					if err := <-ended; !errors.Is(err, warlock.ErrLeaseLost) {
						t.Errorf("Do returns %v", err)
					}
				}
				if free := sem.TryAcquire(); free != (name == "Expire") {
					t.Errorf("a permit is free: %v", free)
				} else if free {
					sem.Release()
				}
			})
		})
	}
}

// Hold keeps renewing the lock until it is released.
func TestHold(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		release := r.Hold(key)
		mu := warlock.NewMutex(r.Client(), key, ttl, o...)
		r.Advance(time.Hour)
		if mu.TryLock() {
			t.Fatal("the lock is free")
		}
		locked := runAsync(func() error { return mu.LockContext(t.Context()) })
		release()
		release()
		r.Advance(5 * time.Second) // in case the notification was missed
		if err := wait(t, locked, "the waiter gets the lock"); err != nil {
			t.Fatal(err)
		}
		release()
		if mu.Lease().Context().Err() != nil {
			t.Error("a late release ended another lease")
		}
		mu.Unlock()
		r.Hold(key) // ends with the test
	})
}

// Cleanup does not hang if a Hold is unreleased and Redis is down.
func TestHoldEndsWithTheTest(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, _ ...warlock.Option) {
		r.Hold(key)
		r.Down()
	})
}

// Hold fails immediately, and reports the key and the reason.
func TestHoldFails(t *testing.T) {
	t.Parallel()
	test := new(fakeT)
	defer test.end()
	r := warlocktest.Start(test)
	mu := warlock.NewRWMutex(r.Client(), key, ttl, warlock.WithClock(r.Clock()))
	hold := func() { r.Hold(key) }
	mu.Lock()
	writer := test.failureOf(hold)
	mu.Unlock()
	mu.RLock()
	reader := test.failureOf(hold)
	mu.RUnlock()
	r.Down()
	outage := test.failureOf(hold)
	r.Up()
	free := test.failureOf(hold)
	for holder, failure := range map[string]string{"writer": writer, "reader": reader} {
		if !strings.Contains(failure, `Hold("invoice:42"): the lock is held`) {
			t.Errorf("the failure with a %s is %q", holder, failure)
		}
	}
	if !strings.Contains(outage, key) || !strings.Contains(outage, "call Up") {
		t.Errorf("the failure while Redis is down is %q", outage)
	}
	if free != "" {
		t.Errorf("the failure for a free lock is %q", free)
	}
}

// During an outage, new and in-flight calls fail and the data is kept. After it,
// calls succeed immediately, however many failed before.
func TestDownAndUp(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, _ ...warlock.Option) {
		ctx, client := t.Context(), r.Client()
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Error(err)
			}
		}
		must(client.Set(ctx, "a", "1", 0).Err())
		concurrently(100, func() { must(client.Get(ctx, "a").Err()) }) // they open connections
		sub := client.Subscribe(ctx, "news")
		defer sub.Close()
		_, err := sub.Receive(ctx)
		must(err)
		popped := runAsync(func() error { return client.BLPop(ctx, 0, "list").Err() })
		received := runAsync(func() error { _, err := sub.ReceiveTimeout(ctx, 0); return err })
		r.Advance(0) // both wait now, in a bubble for certain
		r.Down()
		r.Down()
		for what, c := range map[string]<-chan error{"a call": popped, "a subscriber": received} {
			if wait(t, c, what+" fails") == nil {
				t.Errorf("%s succeeds", what)
			}
		}
		concurrently(500, func() {
			if err := client.Get(ctx, "a").Err(); err == nil {
				t.Error("a call succeeds")
			} else if !strings.Contains(err.Error(), "call Up") {
				t.Errorf("the error says %q", err)
			}
		})
		r.Up()
		r.Up()
		concurrently(200, func() { must(client.Get(ctx, "a").Err()) })
		_, err = sub.ReceiveTimeout(ctx, hangTimeout) // it subscribes again
		must(err)
	})
}

// concurrently makes n concurrent calls to f.
func concurrently(n int, f func()) {
	var group sync.WaitGroup
	for range n {
		group.Go(f)
	}
	group.Wait()
}

// A holder survives a short outage and loses its lock in a long one.
func TestOutage(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		mu := warlock.NewMutex(r.Client(), key, ttl, o...)
		l := lock(t, mu)
		r.Down()
		r.Advance(ttl / 2)
		r.Up()
		r.Advance(10 * ttl)
		if l.Context().Err() != nil {
			t.Fatalf("after half a ttl: %v", context.Cause(l.Context()))
		}
		r.Down()
		r.Advance(ttl)
		waitLost(t, l)
		if err := mu.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext: %v", err)
		}
		waiter := warlock.NewMutex(r.Client(), key, ttl, o...)
		locked := runAsync(func() error { return waiter.LockContext(t.Context()) })
		tried := runAsync(func() error { _, err := mu.TryLockContext(t.Context()); return err })
		if err := wait(t, tried, "the attempt fails"); !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("TryLockContext: %v", err)
		}
		r.Up()
		r.Advance(ttl)
		if err := wait(t, locked, "the waiter gets the lock"); err != nil {
			t.Error(err)
		}
		waiter.Unlock()
	})
}

// A test may call all methods while the code under test uses the locks.
func TestConcurrentUse(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		ctx, cancel := context.WithCancel(t.Context())
		var group sync.WaitGroup
		ids := warlock.NewKeyed(r.Client(), "id:", ttl, o...)
		for i := range 8 {
			group.Go(func() {
				id := fmt.Sprint(i % 4)
				for n := 0; n < 100 && ctx.Err() == nil; n++ {
					if ids.LockContext(ctx, id) == nil {
						_ = ids.UnlockContext(context.Background(), id)
					}
				}
			})
		}
		for range 3 {
			r.Steal("id:1")
			r.Advance(ttl)
			r.Expire("id:1")
			r.Hold("another")()
			r.Down()
			r.Advance(time.Second)
			r.Up()
		}
		cancel()
		group.Wait()
	})
}

// Consecutive bubbles share no go-redis state, even with many concurrent calls.
func TestConsecutiveBubbles(t *testing.T) {
	for range 3 {
		warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
			client := r.Client()
			client.AddHook(slowDial{})
			concurrently(200, func() {
				if err := client.Get(t.Context(), key).Err(); !errors.Is(err, redis.Nil) {
					t.Error(err)
				}
			})
		})
	}
}

// slowDial is a hook that delays each dial, so that calls overlap.
type slowDial struct{}

func (slowDial) DialHook(next redis.DialHook) redis.DialHook {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		time.Sleep(time.Millisecond) // bubble time
		return next(ctx, network, addr)
	}
}

func (slowDial) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (slowDial) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

// A lock with WithReplicas is acquired and renewed normally.
func TestReplicas(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		mu := warlock.NewMutex(r.Client(), "invoice:42", time.Minute,
			warlock.WithClock(r.Clock()), warlock.WithReplicas(2))
		if err := mu.LockContext(t.Context()); err != nil {
			t.Fatal(err)
		}
		first := mu.Lease().Deadline()
		r.Advance(time.Minute)
		if !mu.Lease().Deadline().After(first) {
			t.Error("the lease was not renewed")
		}
		mu.Unlock()
	})
}

// A quorum of three servers keeps working while one is down.
func TestQuorum(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		servers := []*warlocktest.Redis{r, warlocktest.Start(t), warlocktest.Start(t)}
		quorum := func() *warlock.Mutex {
			var clients []redis.UniversalClient
			for _, r := range servers {
				clients = append(clients, r.Client())
			}
			return warlock.NewQuorumMutex(clients, key, ttl)
		}
		a, b := quorum(), quorum()
		a.Lock()
		if ok, err := b.TryLockContext(t.Context()); ok || err != nil {
			t.Errorf("a second lock: %v, %v", ok, err)
		}
		a.Unlock()
		servers[0].Down()
		b.Lock()
		if err := b.UnlockContext(t.Context()); err != nil {
			t.Error(err)
		}
		servers[0].Up()
	})
}
