package warlocktest_test

import (
	"context"
	"fmt"
	"sync"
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

// Every kind of lock stays held during Advance.
func TestAdvanceRenewsLeases(t *testing.T) {
	eachKind(t, func(t *testing.T, r *warlocktest.Redis, newLock kind) {
		do := newLock(r.Client(), warlock.WithClock(r.Clock()))
		wantErr(t, advanceUnder(t, r, do, 3*ttl), nil)
	})
}

// Locks whose renewals are batched stay held, whatever their TTLs. They share timers, but not
// with a lock on another clock.
func TestAdvanceRenewsManyLocks(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		const short = 10 * time.Millisecond
		ctx, client := t.Context(), r.Client()
		onRealClock, err := warlock.Acquire(ctx, client, key, ttl)
		wantErr(t, err, nil)
		locks := []*warlock.Lock{onRealClock}
		for i := range 30 {
			ttl := short << (i % 3)
			l, err := warlock.Acquire(ctx, client, fmt.Sprint(i), ttl, warlock.WithClock(r.Clock()))
			wantErr(t, err, nil)
			locks = append(locks, l)
		}
		r.Advance(5 * short)
		for _, l := range locks {
			wantErr(t, l.Release(ctx), nil)
		}
	})
}

// A slowClient sleeps before each command and after each reply.
type slowClient struct {
	redis.UniversalClient
	before, after time.Duration
}

func (s slowClient) Process(ctx context.Context, cmd redis.Cmder) error {
	time.Sleep(s.before)
	defer time.Sleep(s.after)
	return s.UniversalClient.Process(ctx, cmd)
}

// Advance waits for a slow renewal, both while the request is in flight and until
// the holder has read the reply.
func TestAdvanceWaitsForRenewals(t *testing.T) {
	const delay = 300 * time.Millisecond
	for _, client := range []slowClient{{before: delay}, {after: delay}} {
		withStart(t, func(t *testing.T, r *warlocktest.Redis) {
			client.UniversalClient = r.Client()
			mu := warlock.NewMutex(client, key, ttl, warlock.WithClock(r.Clock()))
			wantErr(t, advanceUnder(t, r, mu.Do, 3*ttl), nil)
		})
	}
}

// A hookedClient calls before with each command.
type hookedClient struct {
	*redis.Client
	before func()
}

func (h hookedClient) Process(ctx context.Context, cmd redis.Cmder) error {
	h.before()
	return h.Client.Process(ctx, cmd)
}

// If a hook blocks the renewals, Advance waits a second for each, and the lease expires.
func TestAdvanceWithARenewalThatHangs(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		client := &hookedClient{r.Client(), func() {}}
		mu := warlock.NewMutex(client, key, ttl, warlock.WithClock(r.Clock()))
		mu.Lock()
		// With a new connection, the renewals would be sent again.
		client.AddHook(dialHook(func() error { return syscall.ECONNREFUSED }))
		client.before = func() { <-t.Context().Done() }
		began := time.Now()
		r.Advance(time.Hour)
		wantErr(t, context.Cause(mu.Lease().Context()), warlock.ErrLeaseLost)
		if took := time.Since(began); took > 10*time.Second { // bubble time
			t.Errorf("Advance has waited for %v", took)
		}
	})
}

// Advance recognizes a lock by its clock or by its client, and stops at its timers. So a loss
// has its true cause, and does not look like an expiry.
func TestAdvanceFindsTheLock(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		wrapped := slowClient{UniversalClient: r.Client().WithTimeout(hangTimeout)}
		renamed := ownClient(t, r, func(o *redis.Options) { o.Addr = "127.0.0.1:1" })
		for client, clock := range map[redis.UniversalClient]clockwork.Clock{
			wrapped: struct{ clockwork.Clock }{r.Clock()},
			renamed: r.Clock(),
		} {
			mu := warlock.NewMutex(client, key, ttl, warlock.WithClock(clock))
			mu.Lock()
			r.Advance(20 * ttl)
			r.Expire(key)
			r.Advance(2 * ttl)
			wantErr(t, context.Cause(mu.Lease().Context()), lease.ErrTaken)
			mu.Unlock()
		}
	})
}

// ownClient returns a client of r whose options are modified by change.
func ownClient(t *testing.T, r *warlocktest.Redis, change func(*redis.Options)) *redis.Client {
	like := r.Client().Options()
	o := &redis.Options{
		Addr: like.Addr, Dialer: like.Dialer, PoolSize: like.PoolSize,
		MaintNotificationsConfig: like.MaintNotificationsConfig,
	}
	change(o)
	client := redis.NewClient(o)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// An unrenewed lease expires on the server exactly at its TTL, and its holder knows before.
func TestAdvanceEndsALease(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		o = append(o, warlock.WithoutRenewal())
		l, err := warlock.Acquire(t.Context(), r.Client(), key, ttl, o...)
		wantErr(t, err, nil)
		r.Advance(ttl - time.Millisecond)
		if l.Context().Err() == nil {
			t.Error("the lease's context is still live just before the key expires")
		}
		_, err = warlock.TryAcquire(t.Context(), r.Client(), key, ttl, o...)
		wantErr(t, err, warlock.ErrNotAcquired)
		r.Advance(time.Millisecond)
		r.Hold(key)
	})
}

// Advance must not silently give a second holder the lock of code that lacks WithClock.
func TestAdvanceRefusesToExpireARealClockLock(t *testing.T) {
	r, fake := startFake(t)
	const day = 24 * time.Hour // never renewed during the test
	mu := warlock.NewMutex(r.Client(), key, day)
	mu.Lock()
	r.Advance(day / 2)
	fake.wantFailure(`"invoice:42", which uses the real clock: pass warlock.WithClock(r.Clock())`,
		func() { r.Advance(day / 2) })
	if warlock.NewMutex(r.Client(), key, ttl).TryLock() {
		t.Error("the lock has two holders")
	}
	mu.Unlock()

	// A lock that is left to expire needs no clock.
	_, err := warlock.Acquire(t.Context(), r.Client(), key, ttl, warlock.WithoutRenewal())
	wantErr(t, err, nil)
	r.Advance(day)
}

func TestAdvanceByANegativeDuration(t *testing.T) {
	r, fake := startFake(t)
	fake.wantFailure("Advance(-1s): the duration must not be negative",
		func() { r.Advance(-time.Second) })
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
	warlock.NewMutex(client, key, 100*time.Millisecond, warlock.WithClock(r.Clock())).Lock()
	r.Advance(200 * time.Millisecond)
	for range 1000 { // the server also follows the clock's own Advance
		r.Clock().Advance(time.Second)
	}
	cancel()
	group.Wait()
}

// The code under test's own timers keep firing during a long Advance.
func TestAdvanceWithTimersOfTheCodeUnderTest(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		r.HoldPermits(key, 1, 1) // it is renewed at random times
		done := make(chan error, 1)
		go func() {
			defer close(done)
			for range 300 {
				r.Clock().Sleep(5 * time.Second) // a twelfth of its ttl
			}
		}()
		r.Advance(300 * 5 * time.Second)
		wantResult(t, done, nil)
	})
}

// A long Advance does not pause between renewals, or while no lock is held.
func TestCostOfALongAdvance(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		began := time.Now()
		do := kinds["by key"](r.Client(), warlock.WithClock(r.Clock()))
		wantErr(t, advanceUnder(t, r, do, 50*ttl), nil)
		r.Advance(365 * 24 * time.Hour)
		if paused := time.Since(began); paused > 200*time.Millisecond { // bubble time
			t.Errorf("Advance has paused for %v", paused)
		}
	})
}

// A long Advance does not stop at every retry of a waiter.
func TestAdvanceWithAWaiterThatPolls(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		r.Steal(key)
		var requests atomic.Int64
		client := hookedClient{r.Client(), func() { requests.Add(1) }}
		done := start(t, warlock.NewMutex(client, key, ttl, warlock.WithClock(r.Clock())).Do)
		r.Advance(10 * ttl)
		if n := requests.Load(); n > 400 {
			t.Errorf("%d requests in 10 TTLs", n)
		}
		r.Expire(key)
		r.Advance(ttl)
		wantResult(t, done, nil)
	})
}

func BenchmarkAdvanceAnHour(b *testing.B) {
	r := warlocktest.Start(b)
	mu := warlock.NewMutex(r.Client(), key, ttl, warlock.WithClock(r.Clock()))
	mu.Lock()
	defer mu.Unlock()
	for b.Loop() {
		r.Advance(time.Hour)
	}
}
