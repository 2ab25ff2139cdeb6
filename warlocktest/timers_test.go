package warlocktest_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/warlocktest"
)

// A do runs fn under a lock.
type do func(ctx context.Context, fn func(context.Context) error) error

// kinds has a constructor for each kind of lock on key.
var kinds = map[string]func(*redis.Client, ...warlock.Option) do{
	"Mutex": func(c *redis.Client, o ...warlock.Option) do {
		return warlock.NewMutex(c, key, ttl, o...).Do
	},
	"RWMutex": func(c *redis.Client, o ...warlock.Option) do {
		return warlock.NewRWMutex(c, key, ttl, o...).Do
	},
	"reader": func(c *redis.Client, o ...warlock.Option) do {
		return warlock.NewRWMutex(c, key, ttl, o...).RDo
	},
	"Semaphore": func(c *redis.Client, o ...warlock.Option) do {
		return warlock.NewSemaphore(c, key, 1, ttl, o...).Do
	},
	"Keyed": func(c *redis.Client, o ...warlock.Option) do {
		k := warlock.NewKeyed(c, "invoice:", ttl, o...)
		return func(ctx context.Context, fn func(context.Context) error) error {
			return k.Do(ctx, "42", fn)
		}
	},
	"DoAll": func(c *redis.Client, o ...warlock.Option) do {
		k := warlock.NewKeyed(c, "invoice:", ttl, o...)
		return func(ctx context.Context, fn func(context.Context) error) error {
			return k.DoAll(ctx, []string{"42", "43"}, fn)
		}
	},
	"Acquire": func(c *redis.Client, o ...warlock.Option) do {
		return func(ctx context.Context, fn func(context.Context) error) error {
			l, err := warlock.Acquire(ctx, c, key, ttl, o...)
			if err != nil {
				return err
			}
			return errors.Join(fn(l.Context()), l.Release(ctx))
		}
	},
}

// A newLock makes a lock with a client of its own.
type newLock func(...warlock.Option) do

// inEachKind is withBoth for each kind of lock.
func inEachKind(t *testing.T, test func(*testing.T, *warlocktest.Redis, newLock)) {
	for name, kind := range kinds {
		t.Run(name, func(t *testing.T) {
			withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
				test(t, r, func(more ...warlock.Option) do {
					return kind(r.Client(), append(more, o...)...)
				})
			})
		})
	}
}

// A long Advance ends a lease with the same cause as a real server would.
func TestAdvanceGivesTheCauseOfALoss(t *testing.T) {
	del := func(r *warlocktest.Redis, key string) { r.Client().Del(context.Background(), key) }
	for name, c := range map[string]struct {
		lose  func(*warlocktest.Redis, string)
		cause error
	}{
		"Steal":  {(*warlocktest.Redis).Steal, lease.ErrTaken},
		"Expire": {(*warlocktest.Redis).Expire, lease.ErrTaken},
		"DEL":    {del, lease.ErrTaken},
		"Down":   {func(r *warlocktest.Redis, _ string) { r.Down() }, lease.ErrRenewalFailed},
	} {
		t.Run(name, func(t *testing.T) {
			inEachKind(t, func(t *testing.T, r *warlocktest.Redis, newLock newLock) {
				_ = newLock()(t.Context(), func(ctx context.Context) error {
					c.lose(r, key)
					r.Advance(2 * ttl)
					r.Up()
					if cause := context.Cause(ctx); !errors.Is(cause, c.cause) {
						t.Errorf("the cause is %v, want %v", cause, c.cause)
					}
					return nil
				})
			})
		})
	}
}

// Advance finds the timers of a lock whose client is a clone and whose clock is wrapped.
func TestAdvanceWithAWrappedClockAndClient(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		client := slowClient{UniversalClient: r.Client().WithTimeout(hangTimeout)}
		clock := struct{ clockwork.Clock }{r.Clock()}
		mu := warlock.NewMutex(client, key, ttl, warlock.WithClock(clock))
		l := lock(t, mu)
		r.Advance(20 * ttl)
		r.Steal(key)
		r.Advance(ttl)
		if cause := context.Cause(l.Context()); !errors.Is(cause, lease.ErrTaken) {
			t.Errorf("the cause is %v", cause)
		}
		mu.Unlock()
	})
}

// One Advance runs every WithRetry attempt on schedule.
func TestAdvanceThroughRetries(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		r.Steal(key)
		const attempts, interval = 200, 10 * time.Millisecond
		client := slowClient{UniversalClient: r.Client(), before: 5 * time.Millisecond}
		mu := warlock.NewMutex(client, key, ttl,
			warlock.WithClock(r.Clock()), warlock.WithRetry(attempts, interval))
		done := runAsync(func() error { return mu.LockContext(t.Context()) })
		r.Advance((attempts-1)*interval - 1)
		if len(done) > 0 {
			t.Fatal("the call has returned before its last attempt was due")
		}
		r.Advance(1)
		if err := wait(t, done, "the last attempt fails"); !errors.Is(err, warlock.ErrNotAcquired) {
			t.Error(err)
		}
	})
}

// The code under test's own timers keep firing during a long Advance.
func TestAdvanceWithTimersOfTheCodeUnderTest(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		r.HoldPermits(key, 1, 1) // it is renewed at random times
		done := runAsync(func() error {
			for range 500 {
				r.Clock().Sleep(5 * time.Second) // a twelfth of its ttl
			}
			return nil
		})
		r.Advance(500 * 5 * time.Second)
		wait(t, done, "the last sleep ends")
	})
}

// A long Advance costs one request for each renewal, and does not pause between them.
func TestCostOfALongAdvance(t *testing.T) {
	for _, name := range []string{"Mutex", "Acquire"} {
		withStart(t, func(t *testing.T, r *warlocktest.Redis) {
			var renewals renewalCount
			count := warlock.WithObserver(&renewals)
			do, began := kinds[name](r.Client(), warlock.WithClock(r.Clock()), count), time.Now()
			err := do(t.Context(), func(context.Context) error { r.Advance(200 * ttl); return nil })
			if n := renewals.Load(); err != nil || n < 600 || n > 800 {
				t.Errorf("%s: %d renewals, error %v", name, n, err)
			}
			r.Advance(365 * 24 * time.Hour)
			if paused := time.Since(began); paused > 110*time.Millisecond { // bubble time
				t.Errorf("%s: Advance has paused for %v", name, paused)
			}
		})
	}
}

type renewalCount struct{ atomic.Int64 }

func (c *renewalCount) Observe(_ context.Context, e warlock.Event) {
	if e.Kind == warlock.EventRenewed {
		c.Add(1)
	}
}

// After its first 100 polls, a waiter makes Advance stop only 12 times per TTL.
func TestAdvanceWithAWaiterThatPolls(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		r.Steal(key)
		var requests atomic.Int64
		client := hookedClient{r.Client(), func() { requests.Add(1) }}
		mu := warlock.NewMutex(client, key, ttl, warlock.WithClock(r.Clock()))
		done := runAsync(func() error { return mu.LockContext(t.Context()) })
		r.Advance(20 * ttl)
		if n := requests.Load(); n < 100+18*12 || n > 110+20*12 {
			t.Errorf("%d requests in 20 ttls", n)
		}
		r.Expire(key)
		r.Advance(ttl)
		if err := wait(t, done, "the waiter gets the lock"); err != nil {
			t.Fatal(err)
		}
		mu.Unlock()
	})
}

// noDials is a hook that refuses new connections.
type noDials struct{}

func (noDials) DialHook(redis.DialHook) redis.DialHook {
	return func(context.Context, string, string) (net.Conn, error) {
		return nil, syscall.ECONNREFUSED
	}
}

func (noDials) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (noDials) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

// If a hook blocks the renewals, Advance continues and the lease expires.
func TestAdvanceWithARenewalThatHangs(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		client := &hookedClient{r.Client(), func() {}}
		l := lock(t, warlock.NewMutex(client, key, ttl, warlock.WithClock(r.Clock())))
		client.AddHook(noDials{}) // or the renewals would be sent again
		var renewals atomic.Int64
		client.before = func() {
			renewals.Add(1)
			<-t.Context().Done()
		}
		began := time.Now()
		r.Advance(time.Hour)
		waitLost(t, l)
		took, n := time.Since(began), renewals.Load() // took is in the bubble's time
		if n != 4 || took.Truncate(time.Second) != 4*time.Second {
			t.Errorf("Advance waited %v for %d renewals, want 1s for each of 4", took, n)
		}
	})
}

// A hookedClient client calls before with each command.
type hookedClient struct {
	*redis.Client
	before func()
}

func (h hookedClient) Process(ctx context.Context, cmd redis.Cmder) error {
	h.before()
	return h.Client.Process(ctx, cmd)
}

func BenchmarkAdvanceAnHour(b *testing.B) {
	for _, name := range []string{"Mutex", "Acquire"} {
		b.Run(fmt.Sprint(name, "/ttl=", ttl), func(b *testing.B) {
			r := warlocktest.Start(b)
			err := kinds[name](r.Client(), warlock.WithClock(r.Clock()))(b.Context(),
				func(context.Context) error {
					for b.Loop() {
						r.Advance(time.Hour)
					}
					return nil
				})
			if err != nil {
				b.Error(err)
			}
		})
	}
}
