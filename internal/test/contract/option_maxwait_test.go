package contract_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const maxWait = 200 * time.Millisecond

// boundedCalls are the calls that WithMaxWait bounds. Each waits for locktest.Key.
var boundedCalls = map[string]func(context.Context, *warlock.Keyed) error{
	"LockContext": func(ctx context.Context, k *warlock.Keyed) error {
		return k.LockContext(ctx, locktest.ID)
	},
	"RLockContext": func(ctx context.Context, k *warlock.Keyed) error {
		return k.RLockContext(ctx, locktest.ID)
	},
	"Do":  func(ctx context.Context, k *warlock.Keyed) error { return k.Do(ctx, locktest.ID, nil) },
	"RDo": func(ctx context.Context, k *warlock.Keyed) error { return k.RDo(ctx, locktest.ID, nil) },
	"LockAll": func(ctx context.Context, k *warlock.Keyed) error {
		_, err := k.LockAll(ctx, "1", locktest.ID)
		return err
	},
}

func eachBoundedCall(
	t *testing.T,
	test func(*testing.T, *redistest.Server, func(context.Context, *warlock.Keyed) error),
) {
	for name, call := range boundedCalls {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, call) })
		})
	}
}

// A wait ends at WithMaxWait or the context's deadline, whichever comes first.
// The error names the holder, and the call leaves nothing behind.
func TestMaxWait(t *testing.T) {
	eachBoundedCall(t, func(
		t *testing.T, s *redistest.Server, call func(context.Context, *warlock.Keyed) error,
	) {
		holder := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner("api-7/4711"))
		id := locktest.Lock(t, holder).ID()
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithMaxWait(maxWait))
		for timeout, want := range map[time.Duration]error{
			maxWait + 1: warlock.ErrNotAcquired, maxWait - 1: context.DeadlineExceeded,
		} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			done := locktest.Go(func() error { return call(ctx, k) })
			err := locktest.WaitExactly(t, min(timeout, maxWait), done, "the call gives up")
			wantOnly(t, err, want)
			busy := new(warlock.BusyError)
			if !errors.As(err, &busy) || busy.Owner != "api-7/4711" || busy.Holder != id {
				t.Errorf("%v does not name the holder", err)
			}
			locktest.WaitQueued(t, s, 0)
			locktest.AssertUnused(t, k)
		}
	})
}

// In an outage, WithMaxWait gives ErrUnavailable, not a context error.
func TestMaxWaitWithoutRedis(t *testing.T) {
	const cleanup = 100 * time.Millisecond // how long a call waits to leave the queue
	for name, fail := range map[string]func(*redistest.Link){
		"down": (*redistest.Link).Down, "frozen": (*redistest.Link).Freeze,
	} {
		t.Run(name, func(t *testing.T) {
			eachBoundedCall(t, func(
				t *testing.T, s *redistest.Server, call func(context.Context, *warlock.Keyed) error,
			) {
				k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithMaxWait(maxWait))
				fail(s.Link)
				done := locktest.Go(func() error { return call(t.Context(), k) })
				err := locktest.WaitExactly(t, maxWait+cleanup, done, "the call gives up")
				wantOnly(t, err, warlock.ErrUnavailable)
			})
		})
	}
}

func TestMaxWaitFollowsTheClock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL))
		clock := clockwork.NewFakeClock()
		m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithClock(clock),
			warlock.WithMaxWait(maxWait))
		done := locktest.Go(func() error { return m.LockContext(t.Context()) })
		time.Sleep(2 * maxWait)
		if len(done) > 0 {
			t.Fatal("the wait ended before the clock advanced")
		}
		clock.Advance(maxWait)
		wantOnly(t, locktest.Wait(t, done, "the call gives up"), warlock.ErrNotAcquired)
	})
}

func TestMaxWaitDoesNotLimitTheHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithMaxWait(maxWait))
		work := func(ctx context.Context) error { time.Sleep(2 * maxWait); return ctx.Err() }
		ctx := t.Context()
		err := errors.Join(k.Do(ctx, "1", work), k.RDo(ctx, "1", work), k.DoAll(ctx, []string{"1"}, work))
		if err != nil {
			t.Error(err)
		}
		locktest.AssertUnused(t, k)
		locktest.AssertOnlyFences(t, s)
	})
}

// For calls by key, a wait that is not positive means one attempt.
func TestMaxWaitWithoutTimeLeft(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		client, holder, start := s.Client(), locktest.NewMutex(s, locktest.LongTTL), time.Now()
		ended, cancel := context.WithDeadline(t.Context(), start)
		defer cancel()
		for _, d := range []time.Duration{0, -time.Second} {
			opts := append([]warlock.Option{warlock.WithMaxWait(d), warlock.WithRetry(3, time.Hour)},
				mode...)
			want := func(ctx context.Context, want error) {
				t.Helper()
				mustMatch(t, useAcquire(client, opts...).once(ctx), want)
				mustMatch(t, warlock.Do(ctx, client, locktest.Key, acquireTTL, context.Cause, opts...), want)
				l, err := warlock.TryAcquire(ctx, client, locktest.Key, acquireTTL, opts...)
				if err == nil {
					err = l.Release(ctx)
				}
				mustMatch(t, err, want)
			}
			want(t.Context(), nil)
			want(ended, context.DeadlineExceeded)
			holder.Lock()
			want(t.Context(), warlock.ErrNotAcquired)
			holder.Unlock()
		}
		if time.Since(start) != 0 {
			t.Errorf("the calls waited for %v", time.Since(start))
		}
		locktest.AssertOnlyFences(t, s)
	})
}
