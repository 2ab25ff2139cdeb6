package contract_test

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The goroutines of one process share one position in the Redis queue and one grant.

// Promise: calls that time out during an outage leave no pile of goroutines
// behind and cause no flood of requests afterwards.
func TestPromiseOutageLeaksNoGoroutines(t *testing.T) {
	const callers, calls, limit = 200, 10, 50
	for name, outage := range map[string]redistest.Fault{
		"no replies":         redistest.Dropped,
		"connections break":  redistest.Disconnected,
		"connection refused": redistest.NoFault,
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				link := new(redistest.Link)
				client := link.Client(s)
				if outage == redistest.NoFault {
					link.Down()
				}
				link.InjectFaults(func(int) redistest.Fault { return outage })
				m := warlock.NewMutex(client, locktest.Key, 5*time.Minute)
				before := runtime.NumGoroutine()
				var group sync.WaitGroup
				for range callers {
					group.Go(func() {
						for range calls {
							ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
							if err := m.LockContext(ctx); !errors.Is(err, context.DeadlineExceeded) {
								t.Errorf("LockContext: %v", err)
							}
							cancel()
						}
					})
				}
				group.Wait()
				if n := runtime.NumGoroutine() - before; n > limit {
					t.Errorf("%d calls left %d goroutines behind", callers*calls, n)
				}
				link.Up()
				link.InjectFaults(nil)
				requests := redistest.CountScripts(client)
				time.Sleep(time.Minute) // virtual time
				if n := requests.Load(); n > limit {
					t.Errorf("%d calls caused %d requests after the outage", callers*calls, n)
				}
				locktest.Lock(t, m)
				locktest.Unlock(t, m)
			})
		})
	}
}

// Promise: while Redis is up, every call that times out on a busy lock names
// the holder, however short its timeout and however many calls there are.
func TestPromiseBusyIsNotUnavailable(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		other := warlock.NewMutex(s.Client(), locktest.Key, time.Second, warlock.WithOwner("the other"))
		locktest.Lock(t, other)
		m := warlock.NewMutex(s.Client(), locktest.Key, time.Second,
			warlock.WithMaxWait(200*time.Millisecond))
		var group sync.WaitGroup
		for range 20 {
			group.Go(func() {
				for range 3 {
					err := m.LockContext(t.Context())
					var busy *warlock.BusyError
					if !errors.Is(err, warlock.ErrNotAcquired) || errors.Is(err, warlock.ErrUnavailable) ||
						!errors.As(err, &busy) || busy.Owner != "the other" {
						t.Errorf("LockContext: %v", err)
					}
				}
			})
		}
		group.Wait()
		locktest.Unlock(t, other)
	})
}

// An uncontended lock and unlock send their requests on the caller's goroutine.
func TestNoGoroutineForAFreeLock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.ContextTimeoutEnabled = true })
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		locktest.LockOnce(t, m) // loads the scripts
		requests := 0
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) {
			requests++
			stack := make([]byte, 1<<16)
			stack = stack[:runtime.Stack(stack, false)]
			if !bytes.Contains(stack, []byte("TestNoGoroutineForAFreeLock")) {
				t.Errorf("a request was sent by another goroutine:\n%s", stack)
			}
		}))
		m.Lock()
		locked := requests
		m.Unlock()
		if locked != 1 || requests != 2 {
			t.Errorf("%d requests after Lock and %d after Unlock, want 1 and 2", locked, requests)
		}
	})
}

// When two goroutines alternate, the second gets the lock by a local hand-off, with no request.
func TestAlternatingGoroutinesHandOffLocally(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		locktest.LockOnce(t, m) // loads the scripts
		requests := redistest.CountScripts(client)
		for _, want := range []int64{4, 2, 2} { // the process learns to expect a hand-off
			requests.Store(0)
			first := locktest.Lock(t, m).Fence()
			second := locktest.Begin(t, m.LockContext)
			locktest.Unlock(t, m)
			second.Succeeds()
			wantHigherToken(t, m.Lease(), first)
			locktest.Unlock(t, m)
			if n := requests.Load(); n != want {
				t.Errorf("two acquisitions took %d requests, want %d", n, want)
			}
		}
	})
}

// When a goroutine cancels its wait, its process keeps the queue position and sends no request.
func TestPromiseProcessKeepsQueuePosition(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, later := locktest.NewMutex(s, locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		locktest.Lock(t, holder)
		first, second := locktest.Begin(t, m.LockContext), locktest.Begin(t, m.LockContext)
		last := locktest.Begin(t, later.LockContext)
		requests := redistest.CountScripts(client)
		first.Cancel()
		if n := requests.Load(); n != 0 {
			t.Errorf("canceling took %d requests", n)
		}
		locktest.Unlock(t, holder)
		second.Succeeds()
		last.Blocked()
		locktest.Unlock(t, m)
		last.Succeeds()
		locktest.Unlock(t, later)
	})
}

// A renewal that reaches Redis after the release does not re-create the key.
func TestRenewalRacingUnlock(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		const ttl = 3 * time.Second
		f, sent, arrive := newLocker(s.Client(), ttl), make(chan struct{}), make(chan struct{})
		locktest.MustLock(t, f)
		s.Link.InjectFaults(func(n int) redistest.Fault {
			if n == 1 {
				close(sent)
				<-arrive
			}
			return redistest.NoFault
		})
		locktest.WaitWithin(t, ttl/3+batchDelay, sent, "the renewal is sent")
		locktest.MustUnlock(t, f)
		close(arrive)
		locktest.AssertOnlyFences(t, s)
	})
}

// After a reader loses its lease, the next RUnlock applies to it, not to a later reader's lease.
func TestRUnlockAppliesToLostLeaseFirst(t *testing.T) {
	for name, opts := range map[string][]warlock.Option{
		"renewed": nil, "not renewed": {warlock.WithoutRenewal()},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				rw := locktest.NewRW(s, locktest.LongTTL, opts...)
				lost := locktest.RLock(t, rw)
				if err := lost.Extend(t.Context(), 2*locktest.LongTTL); err != nil { // so it would expire last
					t.Fatal(err)
				}
				if err := warlock.Release(t.Context(), s.Client(), locktest.Key, lost.ID()); err != nil {
					t.Fatal(err)
				}
				locktest.Begin(t, rw.LockContext).Cancel() // its grant reveals the loss
				kept := locktest.RLock(t, rw)
				if err := rw.RUnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
					t.Errorf("the first RUnlockContext: %v, want ErrLeaseLost", err)
				}
				if err := kept.Extend(t.Context(), locktest.LongTTL); err != nil {
					t.Errorf("Extend of the later reader's lease: %v", err)
				}
				locktest.RUnlock(t, rw)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// An attempt that starts while another local request has no reply returns
// ErrUnavailable, even if the process has retried that request meanwhile.
func TestTryRLockDuringUnansweredRequest(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		rw := warlock.NewRWMutex(link.Client(s, func(o *redis.Options) { o.ReadTimeout = -1 }),
			locktest.Key, time.Second)
		locktest.RLock(t, rw) // connects
		locktest.RUnlock(t, rw)
		link.InjectFaults(func(int) redistest.Fault { return redistest.Dropped })
		ctx, cancel := context.WithCancel(t.Context())
		pending := locktest.Go(func() error { return rw.RLockContext(ctx) })
		time.Sleep(50 * time.Millisecond) // virtual time
		if ok, err := rw.TryRLockContext(t.Context()); ok || !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("TryRLockContext: %t, %v", ok, err)
		}
		cancel()
		if err := locktest.WaitWithin(t, 100*time.Millisecond, pending, "the wait ends"); !errors.Is(
			err, context.Canceled,
		) {
			t.Errorf("RLockContext: %v", err)
		}
	})
}
