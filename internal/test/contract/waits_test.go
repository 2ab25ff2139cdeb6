package contract_test

import (
	"context"
	"errors"
	"runtime"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A Mutex on which a wait was given up is not kept in memory for the ttl.
func TestNothingIsKeptOfAMutex(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		waits := func() weak.Pointer[warlock.Mutex] {
			m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if m.LockContext(ctx) == nil {
				t.Error("two hold the lock")
			}
			return weak.Make(m)
		}
		m := waits()
		time.Sleep(10 * time.Second) // the client does not listen any more
		runtime.GC()
		if m.Value() != nil {
			t.Error("the Mutex is kept")
		}
	})
}

// The request of a Lock gets no answer for minutes. Another goroutine of the process waits,
// too, so the process asks again after the ttl. The lock goes to the goroutine that notices.
func TestLockWhoseRequestHangs(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Link)
		client := line.Client(s, func(o *redis.Options) { o.ReadTimeout = 2 * time.Minute })
		m := warlock.NewMutex(client, locktest.Key, 10*time.Second)
		locktest.LockOnce(t, m)
		line.BreakFirst(1, redistest.Dropped)
		first := locktest.Go(func() error { m.Lock(); return nil })
		s.WaitIdle()
		second := locktest.Go(func() error { return m.LockContext(t.Context()) })
		locktest.WaitExactly(t, 10*time.Second, second, "the second has the lock after the ttl")
		locktest.Unlock(t, m)
		const retryBackoff = 30 * time.Millisecond // of go-redis, at most
		locktest.WaitBy(t, 110*time.Second+retryBackoff, first, "the first has it after its timeout")
		locktest.Unlock(t, m)
	})
}

// Do has no answer to its unlock. The log does not say that a context was cancelled: no caller
// has done that.
func TestUnlockOfDoWithoutAnAnswer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line, log := new(redistest.Link), new(redistest.Log)
		m := warlock.NewMutex(line.Client(s), locktest.Key, time.Minute, warlock.WithLogger(log.Logger()))
		if err := m.Do(t.Context(), func(context.Context) error { line.BreakFirst(100, redistest.Dropped); return nil }); err != nil {
			t.Error(err)
		}
		line.Break(nil)
		if log.Count("timed out waiting for Redis") != 1 || log.Count("context canceled") != 0 {
			t.Errorf("the log says: %s", log)
		}
	})
}

// Another process had the lock an hour ago. Observers are not told that it has the lock when two
// goroutines ask at once.
func TestObserverOfAFormerHolder(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		n, client := new(locktest.Recorder), s.Client()
		m, former := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithObserver(n)), locktest.NewMutex(s, locktest.LongTTL)
		stop := newStop(client)
		former.Lock()
		m.TryLock()
		former.Unlock()
		time.Sleep(time.Hour)
		n.Take()
		stop.armed.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond) // too short for the goroutine to ask by itself
		defer cancel()
		first := locktest.Go(func() error { return m.LockContext(ctx) })
		locktest.Wait(t, stop.reached, "the first goroutine has the lock, and does not know")
		second := locktest.Go(func() error { return m.LockContext(t.Context()) })
		s.WaitIdle()
		close(stop.goOn)
		atOnce(t, s, first, "the first has the lock")
		m.Unlock()
		atOnce(t, s, second, "the second has the lock")
		m.Unlock()
		for _, e := range n.Take() {
			if e.Owner != "" {
				t.Errorf("%v: %q had the lock meanwhile", e.Kind, e.Owner)
			}
		}
	})
}

// A function under Do unlocks by mistake, and another goroutine locks. Do leaves that one alone.
func TestUnlockInsideDo(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL)
		var next *warlock.Lease
		err := m.Do(t.Context(), func(context.Context) error {
			m.Unlock()
			next = locktest.Lock(t, m)
			return nil
		})
		if !errors.Is(err, warlock.ErrNotHeld) || next.Context().Err() != nil {
			t.Fatalf("Do: %v, and the lease of the next holder ended with %v", err, next.Context().Err())
		}
		locktest.Unlock(t, m)
	})
}

// An Observer ends its goroutine, as t.FailNow does. The lock goes back to Redis.
func TestObserverThatExits(t *testing.T) {
	for _, kind := range []warlock.EventKind{warlock.EventAcquired, warlock.EventRecalled} {
		t.Run(kind.String(), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				armed := false
				m := locktest.RetainedMutex(t, s, warlock.WithObserver(observe(func(e warlock.Event) {
					if armed && e.Kind == kind {
						armed = false
						runtime.Goexit()
					}
				})))
				armed = true
				ended := make(chan struct{})
				go func() {
					defer close(ended)
					m.Lock()
					defer m.Unlock()
				}()
				<-ended
				other := locktest.NewMutex(s, locktest.LongTTL)
				done := locktest.Go(func() error { return other.LockContext(t.Context()) })
				atOnce(t, s, done, "another process has the lock")
			})
		})
	}
}

// An Observer ends its goroutine when it is told of a loss. The other leases of the Keyed are
// renewed nevertheless.
func TestObserverThatExitsAtALoss(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var lost atomic.Bool
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, 10*time.Second, warlock.WithObserver(observe(func(e warlock.Event) {
			if e.Kind == warlock.EventLost {
				lost.Store(true)
				runtime.Goexit()
			}
		})))
		k.Lock("1")
		k.Lock("2")
		s.Do("DEL", locktest.Prefix+"1")
		time.Sleep(time.Minute)
		if !lost.Load() {
			t.Error("Observers are not told of the loss")
		}
		if err := k.UnlockContext(t.Context(), "2"); err != nil {
			t.Error(err)
		}
		k.Unlock("1")
	})
}
