package contract_test

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Promise: idempotence. Of an ID it is known whether a request of it may still
// run, however it came to that; and then it is released once more, later.
func TestPromiseIdempotenceOfLateRequests(t *testing.T) {
	faults := map[string]redistest.Fault{"": redistest.Cut, ", by a proxy's word": redistest.Disowned}
	type call func(t *testing.T, s *redistest.Server, client *redis.Client, line *redistest.Line, lost redistest.Fault, clock *clockwork.FakeClock)
	keyed := func(client *redis.Client, clock *clockwork.FakeClock) *warlock.Keyed {
		return warlock.NewKeyed(client, "invoice:", locktest.Long, warlock.WithClock(clock))
	}
	// refused lets the lock be held while ask is refused, after a first answer
	// was lost.
	refused := func(ask func(client *redis.Client, clock *clockwork.FakeClock) bool) call {
		return func(t *testing.T, s *redistest.Server, client *redis.Client, line *redistest.Line, lost redistest.Fault, clock *clockwork.FakeClock) {
			holder := locktest.NewMutex(s, locktest.Long)
			locktest.Lock(t, holder)
			line.BreakFirst(1, lost)
			if ask(client, clock) {
				t.Error("a held lock was locked")
			}
			line.Break(nil)
			locktest.Unlock(t, holder)
		}
	}
	for name, do := range map[string]call{
		"a try that is repeated and refused": refused(func(client *redis.Client, clock *clockwork.FakeClock) bool {
			return warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithClock(clock)).TryLock()
		}),
		"a try of a Keyed that is repeated and refused": refused(func(client *redis.Client, clock *clockwork.FakeClock) bool {
			return keyed(client, clock).TryLock("42")
		}),
		"a try to read that is repeated and refused": refused(func(client *redis.Client, clock *clockwork.FakeClock) bool {
			return warlock.NewRWMutex(client, locktest.Key, locktest.Long, warlock.WithClock(clock)).TryRLock()
		}),
		"the last try of some": refused(func(client *redis.Client, clock *clockwork.FakeClock) bool {
			m := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithClock(clock), warlock.WithRetry(1, 0))
			return m.LockContext(context.Background()) == nil
		}),
		"a wait whose context ends before the answer": func(t *testing.T, _ *redistest.Server, client *redis.Client, line *redistest.Line, lost redistest.Fault, clock *clockwork.FakeClock) {
			ctx, cancel := context.WithCancel(t.Context())
			line.Break(func(n int) redistest.Fault {
				if n == 1 { // is repeated; and the second is answered after the end
					return lost
				}
				cancel()
				return redistest.None
			})
			if err := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithClock(clock)).LockContext(ctx); !errors.Is(err, context.Canceled) {
				t.Errorf("LockContext: %v", err)
			}
			line.Break(nil)
		},
	} {
		for how, lost := range faults {
			t.Run(name+how, func(t *testing.T) {
				redistest.Each(t, func(t *testing.T, s *redistest.Server) {
					locktest.LockOnce(t, locktest.NewMutex(s, locktest.Long)) // loads the scripts
					line, clock := new(redistest.Line), clockwork.NewFakeClock()
					client := line.Client(s)
					id := lastID(client)
					do(t, s, client, line, lost, clock)
					redistest.Eventually(t, func() bool { return s.Get(locktest.Key) == "" }, "the lock is released")
					s.Do("SET", locktest.Key, id(), "PX", locktest.Long.Milliseconds()) // as the request would, if it came now
					redistest.Eventually(t, func() bool { clock.Advance(time.Second); return s.Get(locktest.Key) == "" }, "it is released again")
				})
			})
		}
	}
}

// A proxy has lost the server for longer than an unknown answer is waited out. Lock waits, and
// what the server has carried out meanwhile is neither lost nor left.
func TestProxyThatHasLostTheServer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Line)
		m := warlock.NewMutex(line.Client(s), locktest.Key, locktest.Long)
		locktest.LockOnce(t, m)
		line.Break(func(int) redistest.Fault { return redistest.Disowned })
		if ok, err := m.TryLockContext(t.Context()); ok || !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("TryLockContext: %v, %v, want ErrUnavailable", ok, err)
		}
		done := locktest.Result(func() error { m.Lock(); return nil })
		time.Sleep(10 * time.Second)
		line.Break(nil)
		locktest.Wait(t, done, "Lock returns")
		line.BreakFirst(1, redistest.Disowned)
		locktest.Unlock(t, m)
		locktest.OnlyFence(t, s)
	})
}

// Promise: the holder knows. A lease that is lost between its hand-off in the
// process and the next goroutine is not returned by Lock.
func TestPromiseAHandOffThatIsLostIsNoLock(t *testing.T) {
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // the next goroutine runs when this one lets it
		const ttl = time.Second
		tl := newTimeline(s)
		m := locktest.NewMutex(s, ttl, warlock.WithClock(tl))
		locktest.Lock(t, m)
		second := locktest.Result(func() error { return m.LockContext(context.Background()) })
		redistest.Eventually(t, func() bool { return locktest.AtTurn(m) == 1 }, "one waits")
		third := locktest.Result(func() error { return m.LockContext(context.Background()) })
		redistest.Eventually(t, func() bool { return locktest.AtTurn(m) == 2 }, "another waits")
		locktest.Unlock(t, m) // through Redis
		if err := locktest.Wait(t, second, "Lock returns"); err != nil {
			t.Fatal(err)
		}
		m.Unlock()       // handed on
		tl.jump(2 * ttl) // and the process was stopped meanwhile
		if err := locktest.Wait(t, third, "Lock returns"); err != nil {
			t.Fatal(err)
		}
		if l := m.Lease(); l == nil || l.Context().Err() != nil {
			t.Error("a lease is returned that is lost")
		}
		locktest.Unlock(t, m)
		locktest.OnlyFence(t, s)
	})
}
