package contract_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TryDo runs its function under the lock, or says that it did not.
func TestTryDo(t *testing.T) {
	eachWriter(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
		f, other := newFace(s.Client(), locktest.Long), locktest.NewMutex(s, locktest.Long)
		failed := errors.New("the invoice is paid")
		work := func(ctx context.Context) error {
			if warlock.LeaseFrom(ctx) == nil || !holds(s, f) {
				t.Error("the function runs without the lock")
			}
			return failed
		}
		if ran, err := f.TryDo(locktest.Within(t), work); !ran || err != failed {
			t.Errorf("of a free lock: %v, %v, want true and the function's error as it is", ran, err)
		}
		f.Unused(t)
		locktest.OnlyFence(t, s)
		locktest.Lock(t, other)
		if ran, err := f.TryDo(locktest.Within(t), func(context.Context) error { panic("it runs") }); ran || err != nil {
			t.Errorf("of a taken lock: %v, %v, want false and no error", ran, err)
		}
		locktest.Unlock(t, other)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if ran, err := f.TryDo(ended, nil); ran || !errors.Is(err, context.Canceled) {
			t.Errorf("with an ended context: %v, %v", ran, err)
		}
		f.Unused(t)
		locktest.OnlyFence(t, s)
	})
}

// The context carries the lease of its own goroutine, and of no other.
func TestLeaseFrom(t *testing.T) {
	if l := warlock.LeaseFrom(t.Context()); l != nil {
		t.Errorf("a context without a lease has %v", l)
	}
	for name, call := range map[string]func(l *warlock.Lease){
		"ID": func(l *warlock.Lease) { l.ID() }, "Fence": func(l *warlock.Lease) { l.Fence() },
		"Context": func(l *warlock.Lease) { l.Context() }, "Deadline": func(l *warlock.Lease) { l.Deadline() },
		"Extend": func(l *warlock.Lease) { _ = l.Extend(t.Context(), locktest.Long) },
	} {
		if text := locktest.PanicOf(func() { call(nil) }); !strings.Contains(text, "warlock: the *Lease is nil") {
			t.Errorf("%s of a nil Lease panics with %q", name, text)
		}
	}
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.Long)
		err := k.Do(locktest.Within(t), "1", func(ctx context.Context) error {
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

// DoAll runs its function under all locks, and ends its context with the first
// lease that is lost.
func TestDoAll(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.Short)
		failed := errors.New("the invoice is paid")
		err := k.DoAll(locktest.Within(t), []string{"2", "1", "2"}, func(ctx context.Context) error {
			if k.Lease("1") == nil || k.Lease("2") == nil || warlock.LeaseFrom(ctx) != nil {
				t.Error("the leases are not as they should be")
			}
			return failed
		})
		if err != failed {
			t.Errorf("DoAll: %v, want the function's error as it is", err)
		}
		err = k.DoAll(locktest.Within(t), []string{"1", "2", "3"}, func(ctx context.Context) error {
			s.Do("SET", locktest.Prefix+"2", "a thief", "PX", 60000)
			locktest.Wait(t, ctx.Done(), "the context ends with one of the leases")
			if cause := context.Cause(ctx); !errors.Is(cause, warlock.ErrLeaseLost) {
				t.Errorf("the cause is %v", cause)
			}
			return ctx.Err()
		})
		if !errors.Is(err, warlock.ErrLeaseLost) || errors.Is(err, context.Canceled) {
			t.Errorf("DoAll: %v, want ErrLeaseLost alone", err)
		}
		if err := k.DoAll(locktest.Within(t), nil, func(context.Context) error { return failed }); err != failed {
			t.Errorf("DoAll of no ids: %v", err)
		}
		if err := k.DoAll(locktest.Within(t), []string{"1", ""}, nil); !errors.Is(err, warlock.ErrBadKey) {
			t.Errorf("DoAll of an empty id: %v", err)
		}
		s.Do("DEL", locktest.Prefix+"2")
		locktest.Unused(t, k)
		locktest.OnlyFence(t, s)
	})
}

// A wait ends after WithMaxWait by the lock's clock, and says who has the lock.
func TestMaxWait(t *testing.T) {
	const most = 200 * time.Millisecond
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
		other := locktest.NewMutex(s, locktest.Long, warlock.WithOwner("api-7/4711"))
		locktest.Lock(t, other)
		for name, call := range map[string]func(f locktest.Face) error{
			"LockContext": func(f locktest.Face) error { return f.LockContext(locktest.Within(t)) },
			"Do": func(f locktest.Face) error {
				return f.Do(locktest.Within(t), func(context.Context) error { panic("it runs") })
			},
		} {
			clock := clockwork.NewFakeClock()
			f := newFace(s.Client(), locktest.Long, warlock.WithClock(clock), warlock.WithMaxWait(most))
			done := locktest.Result(func() error { return call(f) })
			refused(t, s, clock, 0)
			clock.Advance(most)
			err := locktest.Wait(t, done, name+" gives up")
			busy := new(warlock.BusyError)
			if !errors.Is(err, warlock.ErrNotAcquired) || errors.Is(err, warlock.ErrUnavailable) ||
				!errors.As(err, &busy) || busy.Owner != "api-7/4711" || busy.Holder != other.Lease().ID() {
				t.Errorf("%s: %v, want an ErrNotAcquired that names the holder", name, err)
			}
			redistest.Eventually(t, func() bool { return s.Do("ZCARD", locktest.Queue).(int64) == 0 }, "it has left the queue")
			f.Unused(t)
		}
		locktest.Unlock(t, other)
	})
}

// What runs under the lock may take longer than the wait.
func TestMaxWaitLeavesTheWorkAlone(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
		clock := clockwork.NewFakeClock()
		f := newFace(s.Client(), locktest.Long, warlock.WithClock(clock), warlock.WithMaxWait(time.Second))
		err := f.Do(locktest.Within(t), func(ctx context.Context) error {
			clock.Advance(2 * time.Second)
			return ctx.Err()
		})
		if err != nil {
			t.Error(err)
		}
		f.Unused(t)
		locktest.OnlyFence(t, s)
	})
}

// Calls that are cancelled while their requests wait to be sent are no trouble with
// Redis. The log does not speak of them.
func TestCancelledCallsAreNotLogged(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, log := s.Client(), new(redistest.Log)
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long, warlock.WithLogger(log.Logger()))
		k.Lock("0") // the client's last command was answered
		client.AddHook(redistest.Before(func(redis.Cmder) { time.Sleep(100 * time.Millisecond) }))
		ctx, cancel := context.WithCancel(t.Context())
		var calls sync.WaitGroup
		for id := range 20 { // more than go at once
			calls.Go(func() {
				if k.LockContext(ctx, fmt.Sprint(id+1)) == nil {
					k.Unlock(fmt.Sprint(id + 1))
				}
			})
		}
		synctest.Wait()
		cancel()
		calls.Wait()
		k.Unlock("0")
		if text := log.String(); text != "" {
			t.Errorf("the log says: %s", text)
		}
	})
}

// refused waits until a call with WithMaxWait has been refused, and sleeps: the clock
// then has the timer of the call, that of its next request, and so many others.
func refused(t *testing.T, s *redistest.Server, clock *clockwork.FakeClock, others int) {
	t.Helper()
	if err := clock.BlockUntilContext(locktest.Within(t), 2+others); err != nil {
		t.Fatal(err)
	}
	s.Settle() // it asks again when its mailbox is open
}

// queued waits until somebody waits for the lock of key in Redis.
func queued(t *testing.T, s *redistest.Server) {
	t.Helper()
	redistest.Eventually(t, func() bool { return s.Do("ZCARD", locktest.Queue).(int64) > 0 }, "it waits")
}

// A context that ends first ends the wait, and not WithMaxWait.
func TestMaxWaitAfterTheContext(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		clock := clockwork.NewFakeClock()
		locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
		m := locktest.NewMutex(s, locktest.Long, warlock.WithClock(clock), warlock.WithMaxWait(time.Second))
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Result(func() error { return m.LockContext(ctx) })
		refused(t, s, clock, 0)
		cancel()
		err := locktest.Wait(t, done, "it gives up")
		if !errors.Is(err, context.Canceled) || errors.Is(err, warlock.ErrNotAcquired) {
			t.Errorf("LockContext: %v, want the context's error alone", err)
		}
		if !errors.As(err, new(warlock.BusyError)) {
			t.Errorf("LockContext: %v, want it to say who has the lock", err)
		}
	})
}

// All ids of a LockAll together may take as long as WithMaxWait says.
func TestMaxWaitOfLockAll(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		clock := clockwork.NewFakeClock()
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.Long,
			warlock.WithClock(clock), warlock.WithMaxWait(time.Second))
		locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
		done := locktest.Result(func() error { _, err := k.LockAll(locktest.Within(t), "1", locktest.ID); return err })
		refused(t, s, clock, 1) // the renewal of the id that it has
		clock.Advance(time.Second)
		if err := locktest.Wait(t, done, "it gives up"); !errors.Is(err, warlock.ErrNotAcquired) {
			t.Errorf("LockAll: %v, want ErrNotAcquired", err)
		}
		locktest.Unused(t, k)
	})
}

// LockAll has no answer within WithMaxWait. No context of the caller was cancelled, so the error
// is none of a context.
func TestMaxWaitOfLockAllWithoutAnAnswer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Line)
		k := warlock.NewKeyed(line.Client(s), locktest.Prefix, locktest.Long, warlock.WithMaxWait(time.Second))
		line.BreakFirst(100, redistest.Lost)
		_, err := k.LockAll(t.Context(), "1", "2")
		if !errors.Is(err, warlock.ErrUnavailable) || errors.Is(err, context.Canceled) {
			t.Errorf("LockAll: %v, want ErrUnavailable alone", err)
		}
		line.Break(nil)
	})
}

// While Redis cannot be reached, a wait that has lasted for long enough says so.
func TestMaxWaitWithoutRedis(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		clock := clockwork.NewFakeClock()
		client := s.Client(locktest.NoRetries)
		var failures atomic.Int64
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				err := next(ctx, cmd)
				failures.Add(1)
				return err
			},
		})
		m := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithClock(clock), warlock.WithMaxWait(time.Second))
		s.Kill()
		done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return failures.Load() > 1 }, "it has asked twice")
		clock.Advance(time.Second)
		err := locktest.Wait(t, done, "it gives up")
		if !errors.Is(err, warlock.ErrUnavailable) || errors.Is(err, warlock.ErrNotAcquired) {
			t.Errorf("LockContext: %v, want ErrUnavailable", err)
		}
	})
}

// A lock that nobody came to use does not stay taken.
func TestMinHoldOfAnUnusedLock(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.Long, warlock.WithMinHold(locktest.Long))
		other := locktest.NewMutex(s, locktest.Long) // of invoice:42
		locktest.Lock(t, other)
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Result(func() error { _, err := k.LockAll(ctx, "1", locktest.ID, "7"); return err })
		queued(t, s)
		cancel()
		if err := locktest.Wait(t, done, "LockAll gives up"); !errors.Is(err, context.Canceled) {
			t.Errorf("LockAll: %v", err)
		}
		locktest.Unlock(t, other)
		redistest.Eventually(t, func() bool { return k.Len() == 0 }, "LockAll has let its ids go")
		locktest.OnlyFence(t, s)
	})
}

// What options say of arguments that cannot be meant.
func TestBadWaitsAndOwners(t *testing.T) {
	for want, call := range map[string]func(){
		"WithMaxWait(0s)":  func() { warlock.WithMaxWait(0) },
		"WithMinHold(-1s)": func() { warlock.WithMinHold(-time.Second) },
		"up to a year":     func() { warlock.WithMinHold(9000 * time.Hour) },
		"WithReplicas(0)":  func() { warlock.WithReplicas(0) },
		"WithReplicas(-1)": func() { warlock.WithReplicas(-1) },
		"WithOwner":        func() { warlock.WithOwner("caf\u00e9") },
		"at most 64":       func() { warlock.WithOwner(strings.Repeat("x", 65)) },
		"printable":        func() { warlock.WithOwner("a\nb") },
	} {
		if text := locktest.PanicOf(call); !strings.Contains(text, want) {
			t.Errorf("the panic is %q, want it to mention %q", text, want)
		}
	}
}

// A context may end at the instant at which the next try is due. The error still says what
// the last try found.
func TestEndOfTheContextBetweenTries(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const pause = 100 * time.Millisecond
		locktest.NewMutex(s, locktest.Long).Lock()
		readOnly := s.Client()
		readOnly.AddHook(redistest.Hook{
			Process: func(context.Context, redis.Cmder, redis.ProcessHook) error {
				return errors.New("READONLY You can't write against a read only replica.")
			},
		})
		for range 20 { // which of the two comes first is chance
			for client, want := range map[*redis.Client]string{s.Client(): "held by", readOnly: "READONLY"} {
				m := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithRetry(5, pause))
				ctx, cancel := context.WithTimeout(t.Context(), pause)
				if err := m.LockContext(ctx); err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("LockContext returns %v, want %q in it", err, want)
				}
				cancel()
			}
		}
	})
}
