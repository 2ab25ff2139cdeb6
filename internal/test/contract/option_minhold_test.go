package contract_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const minHold = 3 * time.Second

// An early unlock returns at once and leaves the key to expire after the minimum
// hold, even if the process exits. The first waiter gets the lock 1 ms later.
// WithRetention makes no difference.
func TestMinHold(t *testing.T) {
	for _, ttl := range []time.Duration{minHold / 2, locktest.LongTTL} {
		t.Run(fmt.Sprint("ttl ", ttl), func(t *testing.T) {
			writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				client, began := s.Client(), time.Now()
				f := newLocker(client, ttl, warlock.WithMinHold(minHold), warlock.WithRetention(time.Hour))
				locktest.MustLock(t, f)
				next := locktest.NewMutex(s, locktest.LongTTL)
				waiter := locktest.Begin(t, next.LockContext)
				locktest.MustUnlock(t, f)
				if took, left := time.Since(began), s.TTL(locktest.Key); took != 0 || left != minHold {
					t.Errorf("the unlock took %v, and the key expires in %v", took, left)
				}
				if locktest.NewMutex(s, locktest.LongTTL).TryLock() || !f.IsReader() && f.TryLock() {
					t.Fatal("the lock was taken before the minimum hold was over")
				}
				f.AssertUnused(t)
				_ = client.Close()
				waiter.SucceedsAfter(minHold+time.Millisecond, minHold+time.Millisecond)
				locktest.Unlock(t, next)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// Goroutines that wait for the same Mutex get no local hand-off. Each waits for the
// minimum hold of the one before it.
func TestMinHoldDelaysLocalWaiters(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithMinHold(minHold))
		locktest.Lock(t, m)
		var waiters []*locktest.Pending
		for range 3 { // later grants reserve tokens for hand-offs
			waiters = append(waiters, locktest.Begin(t, m.LockContext))
		}
		for _, next := range waiters {
			locktest.Unlock(t, m)
			next.SucceedsAfter(minHold+time.Millisecond, minHold+time.Millisecond)
		}
		locktest.Unlock(t, m)
	})
}

// The minimum hold does not apply to the IDs of a LockAll that fails.
func TestMinHoldSkipsFailedLockAll(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithMinHold(minHold))
		other := locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, other)
		_, err := k.LockAll(deadlineIn(t, minHold/2), "1", locktest.ID, "7")
		wantOnly(t, err, context.DeadlineExceeded, warlock.ErrNotAcquired)
		locktest.Unlock(t, other)
		locktest.AssertUnused(t, k)
		locktest.AssertOnlyFences(t, s)
	})
}

// The hold lasts although the unlock never reaches Redis, however the lock was got.
func TestMinHoldOutlastsACrash(t *testing.T) {
	const ttl = minHold / 3
	for name, lock := range map[string]func(*testing.T, *redistest.Server, locktest.Locker){
		"a try":       func(_ *testing.T, _ *redistest.Server, f locktest.Locker) { f.TryLock() },
		"a free lock": func(t *testing.T, _ *redistest.Server, f locktest.Locker) { f.Lock() },
		"a hand-off": func(t *testing.T, s *redistest.Server, f locktest.Locker) {
			before := locktest.NewMutex(s, locktest.LongTTL)
			before.Lock()
			waiter := locktest.Begin(t, f.LockContext)
			before.Unlock()
			waiter.Succeeds()
		},
		"a second reader": func(t *testing.T, _ *redistest.Server, f locktest.Locker) {
			f.Lock()
			if f.IsReader() {
				time.Sleep(time.Millisecond)
				f.Lock()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				client := s.Client()
				lock(t, s, newLocker(client, ttl, warlock.WithMinHold(minHold)))
				_ = client.Close()
				next := locktest.NewMutex(s, locktest.LongTTL)
				locktest.Begin(t, next.LockContext).SucceedsAfter(minHold, minHold+time.Millisecond)
				next.Unlock()
			})
		})
	}
}

// Neither the release of a lost lease, nor the repeated one of an ID whose reply was lost, ends the
// hold.
func TestMinHoldOutlastsAnOutage(t *testing.T) {
	const ttl, hold = time.Second, time.Minute
	for _, outage := range []time.Duration{0, 2 * ttl} {
		writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
			cacheScripts(t, s)
			client := s.Client(failFast)
			learnPrefix(t, client)
			f := newLocker(client, ttl, warlock.WithMinHold(hold))
			s.Link.FailNext(1, redistest.Disconnected)
			f.Lock()
			end := time.Now().Add(hold)
			s.Link.Down()
			time.Sleep(outage)
			f.Unlock()
			s.Link.Up()
			time.Sleep(time.Until(end) - time.Millisecond)
			if s.Get(locktest.Key) == "" {
				t.Errorf("after an outage of %v, the lock is free early", outage)
			}
			redistest.Within(t, 3*time.Millisecond, keyIsGone(s), "the hold ends")
		})
	}
}

// A waiter that is handed the lock, but has stopped, blocks it only for its TTL.
func TestMinHoldSkipsADeadWaiter(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, link := locktest.NewMutex(s, locktest.LongTTL), new(redistest.Link)
		holder.Lock()
		m := warlock.NewMutex(link.Client(s), locktest.Key, time.Second, warlock.WithMinHold(time.Hour))
		waiter := locktest.Begin(t, m.LockContext)
		link.Freeze()
		holder.Unlock()
		if left := s.TTL(locktest.Key); left != time.Second {
			t.Errorf("the waiter's grant lasts %v, want its TTL", left)
		}
		link.Thaw()
		waiter.Succeeds()
		m.Unlock()
	})
}

// Redis stalls until a try has failed, and then grants the lock. Nobody has used that grant, so it
// lasts only for the TTL, whether or not the process is still there to release it.
func TestMinHoldSkipsAFailedTry(t *testing.T) {
	const ttl = 10 * time.Second
	for _, exits := range []bool{true, false} {
		writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
			cacheScripts(t, s)
			client := s.Client()
			learnPrefix(t, client)
			f := newLocker(client, ttl, warlock.WithMinHold(time.Hour))
			var extended atomic.Bool
			client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
				if redistest.IsRenewal(script) {
					extended.Store(true)
				}
			}))
			s.Link.Freeze()
			if locked, err := f.TryLockContext(deadlineIn(t, time.Second)); locked || err == nil {
				t.Fatalf("the try returns %v, %v", locked, err)
			}
			if exits {
				_ = client.Close()
			}
			s.Link.Thaw()
			s.WaitIdle()
			if left := s.TTL(locktest.Key); exits && left != ttl || !exits && left > 0 {
				t.Errorf("exits: %v; the key lasts %v", exits, left)
			}
			if extended.Load() {
				t.Error("a grant that nobody waited for was extended")
			}
		})
	}
}

// A try fails if Redis does not confirm the extension. Its process then ends the hold.
func TestUnconfirmedMinHoldIsReleased(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		freeze := sync.OnceFunc(s.Link.Freeze)
		client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
			if redistest.IsRenewal(script) {
				freeze()
			}
		}))
		cacheScripts(t, s)
		f := newLocker(client, 10*time.Second, warlock.WithMinHold(time.Hour))
		locked, err := f.TryLockContext(deadlineIn(t, time.Second))
		if locked || !errors.Is(err, warlock.ErrUnavailable) {
			t.Fatalf("the try returns %v, %v", locked, err)
		}
		time.Sleep(time.Minute)
		s.Link.Thaw()
		redistest.Within(t, 3*time.Second, keyIsGone(s), "the key is released")
	})
}

// A call gives up while its grant is extended to the minimum hold. That fails no other call.
func TestGivingUpDuringMinHoldFailsNoTry(t *testing.T) {
	const trip = 100 * time.Millisecond
	for _, cancelAfter := range []time.Duration{trip + trip/4, time.Hour} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client, hold := s.Client(), warlock.WithMinHold(time.Minute)
			mustMatch(t, warlock.Do(t.Context(), client, "first", 5*time.Second, noWork, hold), nil)
			s.Link.SetDelay(trip / 2)
			m := warlock.NewMutex(client, locktest.Key, 5*time.Second, hold)
			ctx, cancel := context.WithTimeout(t.Context(), trip+trip/2)
			defer time.AfterFunc(cancelAfter, cancel).Stop()
			go func() { _ = m.LockContext(ctx) }()
			time.Sleep(trip / 4)
			locked, err := m.TryLockContext(t.Context())
			left := s.TTL(locktest.Key)
			if !locked || left < time.Minute-trip {
				t.Fatalf("the try returns %v, %v, and the key lasts %v", locked, err, left)
			}
			m.Unlock()
		})
	}
}

// A loop waits for the hold of its own last run, which is not stuck.
func TestMinHoldInALoopLogsNothing(t *testing.T) {
	eachWriter(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		log := new(redistest.Log)
		f := newLocker(s.Client(), time.Second,
			warlock.WithMinHold(5*time.Second), warlock.WithLogger(log.Logger()))
		for range 3 {
			mustMatch(t, f.Do(t.Context(), noWork), nil)
		}
		if s.WaitIdle(); log.String() != "" {
			t.Errorf("logged %s", log)
		}
	})
}

// A reader that is canceled just as it is admitted does not end another reader's minimum hold.
func TestMinHoldWithCanceledReader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		pause, other := new(pauseAtWait), locktest.NewMutex(s, locktest.LongTTL)
		rw := locktest.NewRW(s, locktest.LongTTL,
			warlock.WithMinHold(time.Minute), warlock.WithObserver(pause))
		rw.RLock()
		for { // a select picks the admission or the cancellation at random
			writer := locktest.Begin(t, other.LockContext)
			ctx, cancel := context.WithCancel(t.Context())
			pause.Store(new(func() {
				writer.Cancel()
				time.Sleep(time.Second) // the reader is admitted, but has not noticed
				cancel()
			}))
			if rw.RLockContext(ctx) != nil {
				break
			}
			locktest.RUnlock(t, rw)
		}
		locktest.RUnlock(t, rw)
		if other.TryLock() {
			t.Error("the lock is free right after the unlock")
		}
	})
}
