package contract_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"
	"weak"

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

type traceKey struct{}

func TestDoByKeyPassesOnTheContext(t *testing.T) {
	inEachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		ctx := context.WithValue(deadlineIn(t, time.Hour), traceKey{}, "trace")
		start := time.Now()
		err := warlock.Do(ctx, s.Client(), locktest.Key, time.Minute, func(ctx context.Context) error {
			deadline, _ := ctx.Deadline()
			if ctx.Value(traceKey{}) != "trace" || !deadline.Equal(start.Add(time.Hour)) {
				t.Errorf("fn has the value %v and the deadline %v", ctx.Value(traceKey{}), deadline)
			}
			if warlock.LeaseFrom(ctx).Fence() == 0 || locktest.NewMutex(s, time.Minute).TryLock() {
				t.Error("fn does not hold the lock")
			}
			<-ctx.Done()
			return ctx.Err()
		}, mode...)
		if err != context.DeadlineExceeded || time.Since(start) != time.Hour {
			t.Errorf("Do returned %v after %v", err, time.Since(start))
		}
		locktest.AssertOnlyFences(t, s)
	})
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

// Any owner is reported as it was given, and gets its turn by notification.
func TestAnyOwner(t *testing.T) {
	for _, owner := range []string{
		"José", "10-42-7-113.payments-api-headless.production-europe.svc.cluster.local:8443",
		"a\nb\x1b[2J", "\xff\x00", "100%of3", "%zz", strings.Repeat("é ", 85),
	} {
		inEachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
			holder := locktest.NewMutex(s, time.Minute)
			holder.Lock()
			var l *warlock.Lock
			acquired := goCall(t.Context(), func(ctx context.Context) (err error) {
				l, err = warlock.Acquire(ctx, s.Client(), locktest.Key, time.Minute,
					append(mode, warlock.WithOwner(owner))...)
				return err
			})
			waitSubscribed(t, s, 1)
			holder.Unlock()
			succeedsBy(t, 0, acquired)
			_, err := warlock.TryAcquire(t.Context(), s.Client(), locktest.Key, time.Minute)
			var busy warlock.BusyError
			if !errors.As(err, &busy) || busy.Owner != owner || strings.Contains(err.Error(), "\n") {
				t.Errorf("for the owner %q, the error is %q and names %q", owner, err, busy.Owner)
			}
			mustMatch(t, l.Release(t.Context()), nil)
		})
	}
}

func TestLockContextHasTheCallersValues(t *testing.T) {
	inEachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		l, err := warlock.Acquire(context.WithValue(ctx, traceKey{}, "trace"),
			s.Client(), locktest.Key, time.Minute, append(mode, silently)...)
		mustMatch(t, err, nil)
		cancel()
		work, stop := context.WithCancel(l.Context())
		defer stop()
		if _, limited := work.Deadline(); limited || context.Cause(l.Context()) != nil {
			t.Error("the context ends with the caller's")
		}
		s.Do("DEL", locktest.Key)
		<-work.Done()
		mustMatch(t, context.Cause(work), warlock.ErrLeaseLost)
		if v := work.Value(traceKey{}); v != "trace" { // the work may still be running
			t.Errorf("after the loss, the value is %v", v)
		}
		mustMatch(t, l.Release(t.Context()), warlock.ErrLeaseLost)
	})
}

// Package context promises that Value keeps its answer.
func TestLockContextKeepsItsValues(t *testing.T) {
	for _, expires := range []bool{false, true} {
		inEachMode(t, func(t *testing.T, s *redistest.Server, opts ...warlock.Option) {
			if expires {
				opts = append(opts, warlock.WithoutRenewal())
			}
			ctx := context.WithValue(t.Context(), traceKey{}, "trace")
			l, err := warlock.Acquire(ctx, s.Client(), locktest.Key, time.Second, opts...)
			mustMatch(t, err, nil)
			work := l.Context()
			audit := context.WithoutCancel(work)
			if !expires {
				mustMatch(t, l.Release(t.Context()), nil)
			}
			time.Sleep(time.Minute)
			if work.Value(traceKey{}) != "trace" || audit.Value(traceKey{}) != "trace" {
				t.Errorf("the values are gone (expired: %v)", expires)
			}
			if work.Err() == nil || context.Cause(audit) != nil {
				t.Errorf("the contexts have the causes %v and %v", work.Err(), context.Cause(audit))
			}
		})
	}
}

// A Lock that has ended does not keep the values of the request alive.
func TestEndedLockDropsTheCallersValues(t *testing.T) {
	for _, expires := range []bool{false, true} {
		inEachMode(t, func(t *testing.T, s *redistest.Server, opts ...warlock.Option) {
			if expires {
				opts = append(opts, warlock.WithoutRenewal())
			}
			body := new([1 << 10]byte)
			alive, ctx := weak.Make(body), context.WithValue(t.Context(), traceKey{}, body)
			l, err := warlock.Acquire(ctx, s.Client(), locktest.Key, time.Second, opts...)
			mustMatch(t, err, nil)
			mustMatch(t, l.Context().Err(), nil)
			if !expires {
				mustMatch(t, l.Release(t.Context()), nil)
			}
			time.Sleep(time.Minute)
			runtime.GC()
			if alive.Value() != nil {
				t.Errorf("the request's values are alive (expired: %v)", expires)
			}
			runtime.KeepAlive(l)
		})
	}
}

// The lease of an enclosing Do is not the Lock's, so its token must not pass for that.
func TestLockContextHidesTheOuterLease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		err := warlock.Do(t.Context(), client, "outer", time.Second, func(ctx context.Context) error {
			l, err := warlock.Acquire(ctx, client, "inner", time.Second)
			if err != nil || warlock.LeaseFrom(l.Context()) != nil {
				t.Errorf("the context has a lease (Acquire: %v)", err)
			}
			return l.Release(ctx)
		})
		mustMatch(t, err, nil)
	})
}

// Nor is it the lease of an ID of DoAll, however many there are.
func TestDoAllHidesTheOuterLease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, time.Second)
		for _, ids := range [][]string{nil, {"a"}, {"a", "b"}} {
			mustMatch(t, k.Do(t.Context(), "outer", func(ctx context.Context) error {
				return k.DoAll(ctx, ids, func(ctx context.Context) error {
					if warlock.LeaseFrom(ctx) != nil {
						t.Errorf("the context for %q has a lease", ids)
					}
					return nil
				})
			}), nil)
		}
	})
}

func TestLeaseFromUnderDoAllNamesTheRemedy(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, time.Second)
		mustMatch(t, k.DoAll(t.Context(), []string{"a", "b"}, func(ctx context.Context) error {
			text := locktest.PanicText(func() { warlock.LeaseFrom(ctx).Fence() })
			locktest.Contains(t, text, "DoAll", "Keyed.Lease(id)")
			return nil
		}), nil)
	})
}
