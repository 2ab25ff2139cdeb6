package contract_test

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The context of a Lock has the caller's values, but not its deadline. It keeps them after it has
// ended, because the work may still be running.
func TestLockContextHasTheCallersValues(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		ctx := context.WithValue(deadlineIn(t, time.Second), traceKey{}, "trace")
		l, err := warlock.Acquire(ctx, s.Client(), locktest.Key, time.Minute, mode...)
		mustMatch(t, err, nil)
		work := l.Context()
		time.Sleep(2 * time.Second)
		if _, limited := work.Deadline(); limited || work.Err() != nil {
			t.Error("the context ends with the caller's")
		}
		s.Do("DEL", locktest.Key)
		<-work.Done()
		mustMatch(t, context.Cause(work), warlock.ErrLeaseLost)
		mustMatch(t, context.Cause(context.WithoutCancel(work)), nil)
		wantRelease(t, l, warlock.ErrLeaseLost)
		if v := work.Value(traceKey{}); v != "trace" {
			t.Errorf("after the release, the value is %v", v)
		}
	})
}

// A Lock that has ended does not keep the values of the request alive.
func TestEndedLockDropsTheCallersValues(t *testing.T) {
	for _, expires := range []bool{false, true} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			var opts []warlock.Option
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

// The token of an enclosing Do must not be mistaken for the token of an ID of DoAll.
func TestDoAllHidesTheOuterLease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, time.Second)
		for _, ids := range [][]string{nil, {"a"}, {"a", "b"}} {
			mustMatch(t, k.Do(t.Context(), "outer", func(ctx context.Context) error {
				return k.DoAll(ctx, ids, func(ctx context.Context) error {
					if warlock.LeaseFrom(ctx) != nil {
						t.Errorf("the context for %q has a lease", ids)
					}
					text := locktest.PanicText(func() { warlock.LeaseFrom(ctx).Fence() })
					locktest.Contains(t, text, "warlock: nil *Lease", "DoAll", "Keyed.Lease(id)")
					return nil
				})
			}), nil)
		}
	})
}

// LeaseFrom returns the lease of the innermost Do. The context of a Lock hides that lease, so that
// its token is not mistaken for the Lock's.
func TestLeaseFrom(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		want := func(ctx context.Context, want *warlock.Lease) {
			t.Helper()
			if got := warlock.LeaseFrom(ctx); got != want {
				t.Errorf("got the lease %p, want %p", got, want)
			}
		}
		want(t.Context(), nil)
		k := locktest.NewKeyed(s, locktest.LongTTL)
		mustMatch(t, k.Do(t.Context(), "outer", func(ctx context.Context) error {
			want(ctx, k.Lease("outer"))
			return k.Do(ctx, "inner", func(ctx context.Context) error {
				want(ctx, k.Lease("inner"))
				l, err := warlock.Acquire(ctx, s.Client(), locktest.Key, time.Second)
				mustMatch(t, err, nil)
				want(l.Context(), nil)
				return l.Release(ctx)
			})
		}), nil)
	})
}

// Any goroutine may unlock. If that hands the lease off while Do runs, Do's
// context ends but the next holder's does not.
func TestLocalHandOffEndsTheContextOfDo(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := warlock.NewMutex(s.Client(), "invoice:42", time.Minute)
		started, finish := make(chan context.Context), make(chan struct{})
		m.Lock()
		for range 3 { // with several waiters, the next grant reserves tokens for hand-offs
			go m.Do(t.Context(), func(ctx context.Context) error {
				started <- ctx
				<-finish
				return nil
			})
		}
		synctest.Wait()
		m.Unlock()
		first := <-started
		deadline := warlock.LeaseFrom(first).Deadline()
		time.Sleep(time.Millisecond)
		m.Unlock()
		second := <-started
		synctest.Wait()
		if !warlock.LeaseFrom(second).Deadline().Equal(deadline) {
			t.Error("the second Do got a new lease, want a local hand-off")
		}
		if context.Cause(first) != context.Canceled || second.Err() != nil {
			t.Errorf("the contexts ended with %v and %v, want context.Canceled and nil",
				context.Cause(first), second.Err())
		}
		close(finish)
		<-started
		s.WaitIdle()
	})
}
