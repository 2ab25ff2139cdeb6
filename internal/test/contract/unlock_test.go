package contract_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Without an answer, an unlock returns at the lease's deadline, and not a moment later.
func TestUnlockDoesNotOutlastTheLease(t *testing.T) {
	for _, ttl := range []time.Duration{100 * time.Millisecond, time.Minute} {
		for _, mindsContexts := range []bool{true, false} {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				line := new(redistest.Line)
				client := line.Client(s, func(o *redis.Options) { o.ContextTimeoutEnabled = mindsContexts })
				m := warlock.NewMutex(client, locktest.Key, ttl)
				l := locktest.Lock(t, m)
				line.BreakFirst(100, redistest.Lost)
				began, deadline := time.Now(), l.Deadline()
				err := m.UnlockContext(context.Background())
				if took := time.Since(began); took != deadline.Sub(began) {
					t.Errorf("Unlock took %v, until %v after the deadline", took, time.Since(deadline))
				}
				if err == nil || errors.Is(err, warlock.ErrLeaseLost) || errors.Is(err, warlock.ErrNotHeld) {
					t.Errorf("UnlockContext without an answer: %v", err)
				}
				locktest.Contains(t, err.Error(), `"invoice:42"`, "free when the lease has run out")
				line.Break(nil)
				locktest.Lock(t, m) // it can be locked again
			})
		}
	}
}

// Unlock has no context, and waits for a second.
func TestUnlockWaitsForASecond(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var w way
		m := warlock.NewMutex(w.client(s), locktest.Key, time.Minute)
		locktest.Lock(t, m)
		w.close(hangs)
		began := time.Now()
		m.Unlock()
		if took := time.Since(began); took != time.Second {
			t.Errorf("Unlock took %v", took)
		}
		w.open()
	})
}

// UnlockContext waits for a Redis that is busy, and for a second after its context has
// ended.
func TestUnlockWaitsForABusyRedis(t *testing.T) {
	const busy = 2500 * time.Millisecond
	for name, c := range map[string]struct {
		ends time.Duration // the context
		took time.Duration
		err  error
	}{
		"in time":            {ends: time.Minute, took: busy},
		"the context ends":   {ends: time.Second, took: 2 * time.Second, err: context.DeadlineExceeded},
		"it has ended":       {ends: 0, took: time.Second, err: context.DeadlineExceeded},
		"it ends just after": {ends: busy - 500*time.Millisecond, took: busy},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				var w way
				m := warlock.NewMutex(w.client(s), locktest.Key, time.Minute)
				locktest.Lock(t, m)
				ctx, cancel := context.WithTimeout(t.Context(), c.ends)
				defer cancel()
				w.close(hangs)
				time.AfterFunc(busy, w.open)
				began := time.Now()
				if err := m.UnlockContext(ctx); !errors.Is(err, c.err) || time.Since(began) != c.took {
					t.Errorf("after %v: %v, want %v after %v", time.Since(began), err, c.err, c.took)
				}
				time.Sleep(busy)
				if holder := s.Get(locktest.Key); holder != "" {
					t.Errorf("%s still has the lock", holder)
				}
			})
		})
	}
}

// The server may keep a lease for longer than its holder counts on: a waiter learns of its grant
// later than it has asked. A release that Redis refuses is tried until the server has ended the
// lease, and not until the holder has.
func TestReleaseIsTriedForAsLongAsTheServerKeepsTheLease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 10 * time.Second
		first := locktest.NewMutex(s, ttl)
		second := locktest.NewMutex(s, ttl, warlock.WithoutRenewal())
		locktest.Lock(t, first)
		locked := locktest.Result(func() error { return second.LockContext(t.Context()) })
		time.Sleep(ttl / 4) // less than between two requests
		locktest.Unlock(t, first)
		if err := <-locked; err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Until(second.Lease().Deadline()) - 100*time.Millisecond)
		s.Line.SetError("READONLY You can't write against a read only replica.")
		if err := second.UnlockContext(t.Context()); err == nil {
			t.Error("UnlockContext: no error")
		}
		time.Sleep(time.Second)
		s.Line.SetError("")
		time.Sleep(time.Second) // go-redis may pause for half of that
		if !first.TryLock() {
			t.Errorf("the lock stays taken for %v", s.TTL(locktest.Key))
		}
	})
}

// What is released in the background is given up when it must have run out.
func TestBackgroundReleaseIsBounded(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.PoolSize, o.PipelinePoolSize, o.PoolTimeout = 1, -1, time.Hour })
		const ttl = time.Minute
		clock, log := clockwork.NewFakeClock(), new(redistest.Log)
		m := warlock.NewMutex(client, locktest.Key, ttl, warlock.WithClock(clock), warlock.WithoutRenewal(), warlock.WithLogger(log.Logger()))
		locktest.Lock(t, m)
		conn := client.Conn() // the only one
		defer conn.Close()
		if err := conn.Ping(t.Context()).Err(); err != nil {
			t.Fatal(err)
		}
		clock.Advance(ttl)
		if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext: %v", err)
		}
		time.Sleep(ttl)
		redistest.Eventually(t, func() bool { return strings.Contains(log.String(), "could not be released") }, "it is given up")
	})
}

func TestMutexIsUsableAfterAFailedRelease(t *testing.T) {
	t.Parallel() // it mostly waits
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		m := warlock.NewMutex(s.Client(), locktest.Key, 2*time.Second)
		for _, unlock := range []func(){
			m.Unlock,
			func() {
				if err := m.UnlockContext(t.Context()); err == nil {
					t.Error("UnlockContext succeeded without a server")
				}
			},
		} {
			locktest.Lock(t, m)
			s.Kill()
			unlock()
			s.Restart()
		}
		locktest.LockOnce(t, m)
	})
}

// The ttl of a lock on a fake clock says nothing of how long Redis may take for an answer.
func TestCallsOnAFakeClockWaitForRedis(t *testing.T) {
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 10 * time.Millisecond
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, ttl, warlock.WithClock(clockwork.NewFakeClock()))
		client.AddHook(redistest.Before(func(redis.Cmder) { <-time.After(10 * ttl) }))
		if ok, err := m.TryLockContext(t.Context()); !ok {
			t.Fatalf("the try fails: %v", err)
		}
		s.Mini.SetTTL(locktest.Key, time.Hour) // the time of a test's server stands still too
		locktest.Unlock(t, m)
	})
}
