package warlocktest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// Every kind of lock stays held during Advance, whatever its TTL.
func TestAdvanceRenewsLeases(t *testing.T) {
	for _, ttl := range []time.Duration{10 * time.Millisecond, time.Second, ttl, time.Hour} {
		t.Run(ttl.String(), func(t *testing.T) {
			withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
				mu := warlock.NewMutex(r.Client(), key, ttl, o...)
				mu.Lock()
				rw := warlock.NewRWMutex(r.Client(), "rw", ttl, o...)
				rw.RLock()
				ids := warlock.NewKeyed(r.Client(), "id:", ttl, o...)
				for id := range 10 {
					ids.Lock(fmt.Sprint(id))
				}
				sem := warlock.NewSemaphore(r.Client(), "permits", 3, ttl, o...)
				for range 3 {
					if !sem.TryAcquire() {
						t.Error("a permit is not free")
					}
				}
				r.Advance(10 * ttl)
				for range 3 {
					if err := sem.ReleaseContext(t.Context()); err != nil {
						t.Error(err)
					}
				}
				if err := mu.UnlockContext(t.Context()); err != nil {
					t.Error(err)
				}
				if err := rw.RUnlockContext(t.Context()); err != nil {
					t.Error(err)
				}
				for id := range 10 {
					if err := ids.UnlockContext(t.Context(), fmt.Sprint(id)); err != nil {
						t.Error(err)
					}
				}
			})
		})
	}
}

// Readers with different TTLs each renew their lease in time.
func TestAdvanceWithReaders(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		var readers []*warlock.RWMutex
		for _, ttl := range []time.Duration{8 * ttl, ttl / 2} {
			rw := warlock.NewRWMutex(r.Client(), key, ttl, o...)
			rw.RLock()
			readers = append(readers, rw)
		}
		r.Advance(8 * ttl)
		for i, rw := range readers {
			if err := rw.RUnlockContext(t.Context()); err != nil {
				t.Errorf("reader %d: %v", i, err)
			}
		}
	})
}

// Advance waits for a slow renewal, both while the request is in flight and until
// the holder has read the reply.
func TestAdvanceWaitsForRenewals(t *testing.T) {
	for name, takes := range map[string]slowClient{
		"request": {before: 8 * time.Millisecond}, "reply": {after: 20 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			withStart(t, func(t *testing.T, r *warlocktest.Redis) {
				takes.UniversalClient = r.Client()
				mu := warlock.NewMutex(takes, key, ttl, warlock.WithClock(r.Clock()))
				mu.Lock()
				r.Advance(3 * ttl)
				if err := mu.UnlockContext(t.Context()); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// Advance keeps waiting while renewals arrive, as with many locks on a slow
// machine. Here each takes 20 ms longer than the one before.
func TestAdvanceWaitsWhileRenewalsArrive(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		var locks []*warlock.Mutex
		for i := range 20 {
			delay := time.Duration(i) * 20 * time.Millisecond
			client := slowClient{UniversalClient: r.Client(), before: delay}
			mu := warlock.NewMutex(client, fmt.Sprint("job:", i), ttl, warlock.WithClock(r.Clock()))
			mu.Lock()
			locks = append(locks, mu)
		}
		r.Advance(2 * ttl)
		for _, mu := range locks {
			if err := mu.UnlockContext(t.Context()); err != nil {
				t.Error(err)
			}
		}
	})
}

// A slowClient client sleeps before each command and after each reply. The first renewal
// takes two commands, because its script is not cached yet.
type slowClient struct {
	redis.UniversalClient
	before, after time.Duration
}

func (s slowClient) Process(ctx context.Context, cmd redis.Cmder) error {
	time.Sleep(s.before)
	defer time.Sleep(s.after)
	return s.UniversalClient.Process(ctx, cmd)
}

// An extended lease is still renewed.
func TestAdvanceWithAnExtendedLease(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		mu := warlock.NewMutex(r.Client(), key, ttl, o...)
		l := lock(t, mu)
		if err := l.Extend(t.Context(), 10*ttl); err != nil {
			t.Fatal(err)
		}
		r.Advance(30 * ttl)
		if err := mu.UnlockContext(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// An unrenewed lease expires on the server exactly at its TTL.
func TestAdvanceEndsALease(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		mu := warlock.NewMutex(r.Client(), key, ttl, append(o, warlock.WithoutRenewal())...)
		other := warlock.NewMutex(r.Client(), key, ttl, o...)
		l := lock(t, mu)
		r.Advance(ttl - time.Millisecond)
		if l.Context().Err() == nil {
			t.Error("the lease's context is still live just before the key expires")
		}
		if other.TryLock() {
			t.Fatal("the lease has ended before its ttl")
		}
		r.Advance(time.Millisecond)
		if !other.TryLock() {
			t.Error("the lease lasts longer than its ttl")
		}
		other.Unlock()
	})
}

// Keys do not expire in real time.
func TestKeysIgnoreRealTime(t *testing.T) {
	t.Parallel()
	r := warlocktest.Start(t)
	client := r.Client()
	ctx := t.Context()
	if err := client.Set(ctx, "a", "1", time.Second).Err(); err != nil {
		t.Fatal(err)
	}
	<-time.After(2 * time.Millisecond)
	if left := client.PTTL(ctx, "a").Val(); left != time.Second {
		t.Errorf("%v of a second is left", left)
	}
	r.Advance(999 * time.Millisecond)
	if left := client.PTTL(ctx, "a").Val(); left != time.Millisecond {
		t.Errorf("%v is left, want 1ms", left)
	}
	r.Advance(time.Millisecond)
	if err := client.Get(ctx, "a").Err(); !errors.Is(err, redis.Nil) {
		t.Errorf("GET after expiry: %v, want redis.Nil", err)
	}
}

// The server's time is never ahead of the clock, and never behind the time a
// request was sent, so a holder's deadline never outlasts the key.
func TestServerAndClock(t *testing.T) {
	t.Parallel()
	r := warlocktest.Start(t)
	client := r.Client().WithTimeout(hangTimeout)
	ctx, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	for range 4 {
		group.Go(func() {
			for ctx.Err() == nil {
				sent := r.Clock().Now().Truncate(time.Microsecond)
				server, err := client.Time(context.Background()).Result()
				now := r.Clock().Now()
				if err != nil || server.Before(sent) || server.After(now) {
					t.Errorf("sent at %v, ran at %v, replied at %v: %v", sent, server, now, err)
					return
				}
			}
		})
	}
	lock(t, warlock.NewMutex(client, key, 100*time.Millisecond, warlock.WithClock(r.Clock())))
	r.Advance(time.Second)
	for range 1000 { // the server also follows the clock's own Advance
		r.Clock().Advance(time.Second)
	}
	cancel()
	group.Wait()
}

// Waiters keep their queue positions during Advance.
func TestAdvanceWithWaiters(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		release := r.Hold(key)
		var waiters sync.WaitGroup
		got := make(chan int, 2)
		for i, ttl := range []time.Duration{time.Second, time.Minute} {
			mu := warlock.NewMutex(r.Client(), key, ttl, o...)
			waiters.Go(func() {
				mu.Lock()
				got <- i
				mu.Unlock()
			})
			waitQueued(t, r, i+1)
		}
		r.Advance(time.Minute)
		release()
		r.Advance(5 * time.Second) // in case the notification was missed
		if first := wait(t, got, "the first waiter gets the lock"); first != 0 {
			t.Error("the waiters were served out of order")
		}
		r.Advance(5 * time.Second)
		wait(t, got, "the second waiter gets the lock")
		waiters.Wait()
	})
}

// waitQueued waits until the Redis queue has n entries.
func waitQueued(t *testing.T, r *warlocktest.Redis, n int) {
	t.Helper()
	client := r.Client()
	for range hangTimeout / time.Millisecond {
		if client.ZCard(t.Context(), "warlock:{"+key+"}:queue").Val() == int64(n) {
			return
		}
		<-time.After(time.Millisecond)
	}
	t.Fatalf("timed out after %v waiting for %d waiters", hangTimeout, n)
}

// Advance(0) does nothing, and a negative duration fails the test.
func TestAdvanceByZeroOrLess(t *testing.T) {
	t.Parallel()
	test := new(fakeT)
	defer test.end()
	r := warlocktest.Start(test)
	before := r.Clock().Now()
	r.Advance(0)
	failure := test.failureOf(func() { r.Advance(-time.Second) })
	if !strings.Contains(failure, "Advance(-1s): the duration must not be negative") {
		t.Errorf("the failure is %q", failure)
	}
	if !r.Clock().Now().Equal(before) {
		t.Error("the clock has moved")
	}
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

// In a bubble, Advance moves the bubble's time by exactly d.
func TestAdvanceInABubble(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		begun := time.Now()
		r.Advance(time.Hour)
		if took := time.Since(begun); took != time.Hour {
			t.Errorf("an hour takes %v", took)
		}
	})
}
