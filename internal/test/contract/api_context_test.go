package contract_test

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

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

func TestDoCancelsTheContextWhenItReturns(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), locktest.LongTTL)
		var inner context.Context
		mustMatch(t, f.Do(t.Context(), func(ctx context.Context) error {
			inner = ctx
			return nil
		}), nil)
		mustMatch(t, inner.Err(), context.Canceled)
	})
}

// LeaseFrom returns the lease of the innermost Do, or nil outside one. The
// methods of a nil Lease panic with a clear message.
func TestLeaseFrom(t *testing.T) {
	if l := warlock.LeaseFrom(t.Context()); l != nil {
		t.Errorf("a context without a lease has %v", l)
	}
	for name, call := range map[string]func(l *warlock.Lease){
		"ID": func(l *warlock.Lease) { l.ID() }, "Fence": func(l *warlock.Lease) { l.Fence() },
		"Context":  func(l *warlock.Lease) { l.Context() },
		"Deadline": func(l *warlock.Lease) { l.Deadline() },
		"Extend":   func(l *warlock.Lease) { _ = l.Extend(t.Context(), locktest.LongTTL) },
	} {
		if text := locktest.PanicText(func() { call(nil) }); !strings.Contains(text,
			"warlock: nil *Lease") {
			t.Errorf("%s of a nil Lease panics with %q", name, text)
		}
	}
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.LongTTL)
		err := k.Do(locktest.Context(t), "1", func(ctx context.Context) error {
			outer := warlock.LeaseFrom(ctx)
			return k.Do(ctx, "2", func(ctx context.Context) error {
				if inner := warlock.LeaseFrom(ctx); inner == outer || inner != k.Lease("2") {
					t.Error("the inner context does not carry the inner lease")
				}
				return nil
			})
		})
		if err != nil {
			t.Error(err)
		}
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

// A blockingContext, once armed, blocks in Value until unblocked is closed.
type blockingContext struct {
	context.Context
	armed     atomic.Bool
	unblocked chan struct{}
}

func (c *blockingContext) Value(key any) any {
	if c.armed.Load() {
		<-c.unblocked
	}
	return c.Context.Value(key)
}

// Canceling a context calls methods on its parent, which may block on a user's
// mutex. That must not delay the call that discovers a lost lease.
func TestLossDoesNotWaitForTheUsersContext(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := warlock.NewMutex(s.Client(), "invoice:42", time.Minute)
		parent := &blockingContext{Context: t.Context(), unblocked: make(chan struct{})}
		err := m.Do(parent, func(ctx context.Context) error {
			lease, extended := warlock.LeaseFrom(ctx), make(chan error, 1)
			s.Do("DEL", "invoice:42")
			parent.armed.Store(true)
			go func() { extended <- lease.Extend(t.Context(), time.Minute) }()
			synctest.Wait()
			if len(extended) == 0 {
				t.Error("Extend waits for the parent of Do's context")
			}
			close(parent.unblocked)
			<-ctx.Done()
			return <-extended
		})
		if !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Do: %v, want ErrLeaseLost", err)
		}
	})
}

// A request is repeated if its call is canceled while another waits. Hooks see the same context
// values again.
func TestARepeatedRequestKeepsItsContextValues(t *testing.T) {
	type traceKey struct{}
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var traced atomic.Int64
		client := s.Client()
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if ctx.Value(traceKey{}) != nil && redistest.IsScript(cmd) && traced.Add(1) == 1 {
					<-ctx.Done()
					return ctx.Err()
				}
				return next(ctx, cmd)
			},
		})
		m := warlock.NewMutex(client, locktest.Key, time.Minute)
		locktest.LockOnce(t, m) // so that the next call sends its own request
		ctx := context.WithValue(canceledIn(t, time.Millisecond), traceKey{}, true)
		first := locktest.Go(func() error { return m.LockContext(ctx) })
		synctest.Wait()
		m.Lock()
		mustMatch(t, <-first, context.Canceled)
		if got := traced.Load(); got != 2 {
			t.Errorf("%d requests had the first call's values, want 2", got)
		}
		m.Unlock()
	})
}
