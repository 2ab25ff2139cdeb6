package contract_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// callsByKey returns the errors of Acquire, TryAcquire, Do and TryDo.
func callsByKey(ctx context.Context, client redis.UniversalClient, opts ...warlock.Option) []error {
	const key, ttl = locktest.Key, locktest.LongTTL
	nothing := func(context.Context) error { return nil }
	release := func(l *warlock.Lock, err error) error {
		if err != nil {
			return err
		}
		return l.Release(ctx)
	}
	_, tryErr := warlock.TryDo(ctx, client, key, ttl, nothing, opts...)
	return []error{
		release(warlock.Acquire(ctx, client, key, ttl, opts...)),
		release(warlock.TryAcquire(ctx, client, key, ttl, opts...)),
		warlock.Do(ctx, client, key, ttl, nothing, opts...), tryErr,
	}
}

// inEachMode runs test for an exclusive lock, a read lock and a permit.
func inEachMode(t *testing.T, test func(*testing.T, *redistest.Server, ...warlock.Option)) {
	for name, mode := range map[string][]warlock.Option{
		"exclusive": nil, "shared": {warlock.WithShared()}, "permit": {warlock.WithLimit(1)},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, mode...) })
		})
	}
}

// The process stalls between the grant and the call of fn.
func TestDoStartsAfterItsLeaseHasEnded(t *testing.T) {
	inEachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		stall := warlock.WithObserver(observe(func(e warlock.Event) {
			if e.Kind == warlock.EventAcquired {
				time.Sleep(2 * time.Minute)
			}
		}))
		var cause error
		err := warlock.Do(t.Context(), s.Client(), locktest.Key, time.Minute,
			func(ctx context.Context) error {
				cause = context.Cause(ctx)
				return nil
			}, append(mode, stall, warlock.WithoutRenewal())...)
		mustMatch(t, cause, warlock.ErrLeaseLost)
		mustMatch(t, err, warlock.ErrLeaseLost)
	})
}

func TestDoByKeyUnlocksAfterPanic(t *testing.T) {
	inEachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		fail := func(context.Context) error { panic("bug") }
		for _, call := range []func(){
			func() { _ = warlock.Do(t.Context(), s.Client(), locktest.Key, time.Hour, fail, mode...) },
			func() {
				_, _ = warlock.TryDo(t.Context(), s.Client(), locktest.Key, time.Hour, fail, mode...)
			},
		} {
			locktest.Contains(t, locktest.PanicText(call), "bug")
			locktest.AssertOnlyFences(t, s)
		}
	})
}

// Unlike a Lock, the lease of Do may not be left to expire, so that is a loss like any other.
func TestDoByKeyReportsExpiry(t *testing.T) {
	inEachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		log, events := new(redistest.Log), new(locktest.Recorder)
		opts := append(mode, warlock.WithoutRenewal(),
			warlock.WithLogger(log.Logger()), warlock.WithObserver(events))
		err := warlock.Do(t.Context(), s.Client(), locktest.Key, time.Second,
			func(ctx context.Context) error {
				time.Sleep(time.Minute)
				return ctx.Err()
			}, opts...)
		mustMatch(t, err, warlock.ErrLeaseLost)
		locktest.Contains(t, log.String(), "lease lost")
		locktest.Contains(t, locktest.FormatEvents(events.Take()), "lost")
	})
}

// Do and Acquire wait in one queue, and TryDo in none.
func TestDoByKeySharesTheQueueOfAcquire(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		ctx, client, holder := t.Context(), s.Client(), locktest.NewMutex(s, time.Minute)
		holder.Lock()
		var order []int
		var group sync.WaitGroup
		for i := range 6 {
			record := func(context.Context) error { order = append(order, i); return nil }
			group.Go(func() {
				if i%2 == 0 {
					_ = warlock.Do(ctx, client, locktest.Key, time.Minute, record)
				} else if l, err := warlock.Acquire(ctx, client, locktest.Key, time.Minute); err == nil {
					_ = errors.Join(record(ctx), l.Release(ctx))
				}
			})
			s.WaitIdle()
		}
		locktest.WaitQueued(t, s, 1)
		ran, err := warlock.TryDo(ctx, client, locktest.Key, time.Minute,
			func(context.Context) error { return errors.New("ran") })
		if ran || err != nil {
			t.Errorf("TryDo on a busy lock = %v, %v", ran, err)
		}
		holder.Unlock()
		group.Wait()
		if fmt.Sprint(order) != "[0 1 2 3 4 5]" {
			t.Errorf("the calls were served in the order %v", order)
		}
	})
}

func TestCallsByKeyRejectNil(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, client := range []redis.UniversalClient{
			nil, (*redis.Client)(nil), wrap(nil), new(wrap(nil)),
			wrap((*redis.Client)(nil)), wrap(wrap(nil)),
		} {
			for _, err := range callsByKey(t.Context(), client) {
				locktest.Contains(t, fmt.Sprint(err), "warlock: ", "nil")
			}
			construct := func() { warlock.NewMutex(client, locktest.Key, time.Second) }
			locktest.Contains(t, locktest.PanicText(construct), "warlock: ", "nil")
		}
		ran, err := warlock.TryDo(t.Context(), s.Client(), locktest.Key, time.Second, nil)
		locktest.Contains(t, fmt.Sprint(ran, err), "false", "nil function")
		err = warlock.Do(t.Context(), s.Client(), locktest.Key, time.Second, nil)
		locktest.Contains(t, fmt.Sprint(err), "nil function")
		if keys := s.Keys(); len(keys) > 0 {
			t.Errorf("the calls have written %q", keys)
		}
	})
}
