package contract_test

import (
	"context"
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

// A Mutex whose wait timed out can be garbage collected before the TTL has passed.
func TestAbandonedMutexIsCollected(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		waits := func() weak.Pointer[warlock.Mutex] {
			m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if m.LockContext(ctx) == nil {
				t.Error("the lock has two holders")
			}
			return weak.Make(m)
		}
		m := waits()
		time.Sleep(10 * time.Second) // the subscriber stops
		runtime.GC()
		if m.Value() != nil {
			t.Error("the Mutex was not garbage collected")
		}
	})
}

// Lock's request gets no reply for minutes. A second local goroutine is waiting
// too, so the process retries after the TTL, and that goroutine gets the lock.
func TestLockWhoseRequestHangs(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		client := link.Client(s, func(o *redis.Options) {
			o.ReadTimeout = 2 * time.Minute
			o.OnConnect = func(context.Context, *redis.Conn) error { return nil } // no deadline
		})
		m := warlock.NewMutex(client, locktest.Key, 10*time.Second)
		locktest.LockOnce(t, m)
		client.AddHook(redistest.NoPoolChecks)
		link.FailNext(1, redistest.Dropped)
		first := locktest.Go(func() error { m.Lock(); return nil })
		s.WaitIdle()
		second := locktest.Go(func() error { return m.LockContext(t.Context()) })
		locktest.WaitExactly(t, 10*time.Second, second, "the second has the lock after the TTL")
		locktest.Unlock(t, m)
		const retryBackoff = 30 * time.Millisecond // go-redis's maximum
		locktest.WaitWithin(t, 110*time.Second+retryBackoff, first, "the first has it after its timeout")
		locktest.Unlock(t, m)
	})
}

// Do's unlock gets no reply. The log reports a timeout, not a cancellation that nobody made.
func TestDoUnlockWithoutReply(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link, log := new(redistest.Link), new(redistest.Log)
		m := warlock.NewMutex(link.Client(s), locktest.Key, time.Minute, warlock.WithLogger(log.Logger()))
		if err := m.Do(t.Context(), func(context.Context) error {
			link.FailNext(100, redistest.Dropped)
			return nil
		}); err != nil {
			t.Error(err)
		}
		link.InjectFaults(nil)
		if log.Count("timed out waiting for Redis") != 1 || log.Count("context canceled") != 0 {
			t.Errorf("unexpected log output: %s", log)
		}
	})
}

// When two goroutines lock concurrently, their events do not name a holder from an hour ago.
func TestEventsOmitFormerHolder(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rec, client := new(locktest.Recorder), s.Client()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithObserver(rec))
		former := locktest.NewMutex(s, locktest.LongTTL)
		stop := newScriptPause(client)
		former.Lock()
		m.TryLock()
		former.Unlock()
		time.Sleep(time.Hour)
		rec.Take()
		stop.armed.Store(true)
		// This timeout is too short for a request on the caller's goroutine.
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		first := locktest.Go(func() error { return m.LockContext(ctx) })
		locktest.Wait(t, stop.reached, "the first request has run in Redis")
		second := locktest.Go(func() error { return m.LockContext(t.Context()) })
		s.WaitIdle()
		close(stop.resume)
		succeedsAtOnce(t, s, first, "the first has the lock")
		m.Unlock()
		succeedsAtOnce(t, s, second, "the second has the lock")
		m.Unlock()
		for _, e := range rec.Take() {
			if e.Owner != "" {
				t.Errorf("%v: Owner is %q, want none", e.Kind, e.Owner)
			}
		}
	})
}

// An Observer calls runtime.Goexit, as t.FailNow does. The lock is still released.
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
				succeedsAtOnce(t, s, done, "another process has the lock")
			})
		})
	}
}

// An Observer calls runtime.Goexit on a loss event. The Keyed's other leases are still renewed.
func TestObserverThatExitsAtALoss(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var lost atomic.Bool
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, 10*time.Second,
			warlock.WithObserver(observe(func(e warlock.Event) {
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
			t.Error("the Observer was not notified of the loss")
		}
		if err := k.UnlockContext(t.Context(), "2"); err != nil {
			t.Error(err)
		}
		k.Unlock("1")
	})
}
