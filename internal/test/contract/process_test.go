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

// These tests are of the goroutines of one process, which have one place in Redis's queue
// and one grant together.

// Promise: calls that give up while Redis is away leave no crowd of goroutines behind, and
// no flood of requests for later.
func TestPromiseAnOutageLeavesNoCrowd(t *testing.T) {
	const callers, calls, most = 200, 10, 50
	for name, outage := range map[string]redistest.Fault{
		"nobody answers":                redistest.Dropped,
		"connections break":             redistest.Disconnected,
		"nobody listens at its address": redistest.None,
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				line := new(redistest.Link)
				client := line.Client(s)
				if outage == redistest.None {
					line.Down()
				}
				line.Break(func(int) redistest.Fault { return outage })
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
				if n := runtime.NumGoroutine() - before; n > most {
					t.Errorf("%d calls have left %d goroutines behind", callers*calls, n)
				}
				line.Up()
				line.Break(nil)
				requests := redistest.CountScripts(client)
				time.Sleep(time.Minute) // of the bubble
				if n := requests.Load(); n > most {
					t.Errorf("%d calls have caused %d requests after the outage", callers*calls, n)
				}
				locktest.Lock(t, m)
				locktest.Unlock(t, m)
			})
		})
	}
}

// Promise: calls that wait in vain while Redis answers all say who has the lock, however
// short they wait, and however many there are.
func TestPromiseTakenIsNotDown(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		other := warlock.NewMutex(s.Client(), locktest.Key, time.Second, warlock.WithOwner("the other"))
		locktest.Lock(t, other)
		m := warlock.NewMutex(s.Client(), locktest.Key, time.Second, warlock.WithMaxWait(200*time.Millisecond))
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

// A goroutine that locks and unlocks a free lock makes the requests itself.
func TestNoGoroutineForAFreeLock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.ContextTimeoutEnabled = true })
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		locktest.LockOnce(t, m) // the server knows the scripts
		requests := 0
		client.AddHook(redistest.Before(func(redis.Cmder) {
			requests++
			stack := make([]byte, 1<<16)
			stack = stack[:runtime.Stack(stack, false)]
			if !bytes.Contains(stack, []byte("TestNoGoroutineForAFreeLock")) {
				t.Errorf("another goroutine makes a request:\n%s", stack)
			}
		}))
		m.Lock()
		locked := requests
		m.Unlock()
		if locked != 1 || requests != 2 {
			t.Errorf("there were %d requests, and then %d, want 1 and 2", locked, requests)
		}
	})
}

// Of two goroutines that take turns, the second gets the lock without a request.
func TestTurnsOfTwoGoroutines(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		locktest.LockOnce(t, m) // the server knows the scripts
		requests := redistest.CountScripts(client)
		for _, want := range []int64{4, 2, 2} { // the process learns that they take turns
			requests.Store(0)
			first := locktest.Lock(t, m).Fence()
			second := locktest.Begin(t, m.LockContext)
			locktest.Unlock(t, m)
			second.Succeeds()
			wantHigherToken(t, m.Lease(), first)
			locktest.Unlock(t, m)
			if n := requests.Load(); n != want {
				t.Errorf("two turns took %d requests, want %d", n, want)
			}
		}
	})
}

// A goroutine that gives up leaves its place in the queue to the others of its process,
// without a request.
func TestPromiseAProcessKeepsItsPlace(t *testing.T) {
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
			t.Errorf("giving up took %d requests", n)
		}
		locktest.Unlock(t, holder)
		second.Succeeds()
		last.Blocked()
		locktest.Unlock(t, m)
		last.Succeeds()
		locktest.Unlock(t, later)
	})
}

// A renewal that reaches Redis after the release does not bring the key back.
func TestRenewalRacingUnlock(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
		const ttl = 3 * time.Second
		f, sent, arrive := newFace(s.Client(), ttl), make(chan struct{}), make(chan struct{})
		locktest.MustLock(t, f)
		s.Link.Break(func(n int) redistest.Fault {
			if n == 1 {
				close(sent)
				<-arrive
			}
			return redistest.None
		})
		locktest.WaitBy(t, ttl/3+batchDelay, sent, "the renewal is sent")
		locktest.MustUnlock(t, f)
		close(arrive)
		locktest.AssertOnlyFences(t, s)
	})
}

// Readers of a process lose their lease, and a writer of it gets the lock. The readers learn
// of it then, and their unlocks count for the lost lease.
func TestAWritersGrantTellsOfALostReadLease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, locktest.LongTTL)
		reads := []*warlock.Lease{locktest.RLock(t, rw), locktest.RLock(t, rw)}
		writer := locktest.Begin(t, rw.LockContext)
		if err := warlock.Release(t.Context(), s.Client(), locktest.Key, reads[0].ID()); err != nil {
			t.Fatal(err)
		}
		writer.Succeeds()
		for _, l := range reads {
			if !errors.Is(context.Cause(l.Context()), warlock.ErrLeaseLost) {
				t.Errorf("the context of a reader says %v", context.Cause(l.Context()))
			}
			if err := rw.RUnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
				t.Errorf("RUnlockContext: %v", err)
			}
		}
		if rw.Lease().Context().Err() != nil {
			t.Error("the writer's lease has ended")
		}
		rw.Unlock()
		locktest.AssertOnlyFences(t, s)
	})
}

// A lease was lost under a reader. An unlock counts for that one, and not for a later reader,
// which goes on under a lease that stands.
func TestUnlockCountsForTheLostReadLease(t *testing.T) {
	for name, opts := range map[string][]warlock.Option{"renewed": nil, "not renewed": {warlock.WithoutRenewal()}} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				rw := locktest.NewRW(s, locktest.LongTTL, opts...)
				lost := locktest.RLock(t, rw)
				if err := lost.Extend(t.Context(), 2*locktest.LongTTL); err != nil { // so it would end last
					t.Fatal(err)
				}
				if err := warlock.Release(t.Context(), s.Client(), locktest.Key, lost.ID()); err != nil {
					t.Fatal(err)
				}
				locktest.WLock(t, rw) // by which the process learns of it
				rw.Unlock()
				kept := locktest.RLock(t, rw)
				if err := rw.RUnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
					t.Errorf("the first RUnlockContext: %v, want ErrLeaseLost", err)
				}
				if err := kept.Extend(t.Context(), locktest.LongTTL); err != nil {
					t.Errorf("the later reader extends its lease: %v", err)
				}
				locktest.RUnlock(t, rw)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// A try that begins while a request of its process is not answered says that Redis is
// unavailable, also when the process has asked anew meanwhile.
func TestTryBesideARequestWithoutAnAnswer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Link)
		rw := warlock.NewRWMutex(line.Client(s, func(o *redis.Options) { o.ReadTimeout = -1 }), locktest.Key, time.Second)
		locktest.RLock(t, rw) // connects
		locktest.RUnlock(t, rw)
		line.Break(func(int) redistest.Fault { return redistest.Dropped })
		ctx, cancel := context.WithCancel(t.Context())
		asks := locktest.Go(func() error { return rw.RLockContext(ctx) })
		time.Sleep(50 * time.Millisecond) // of the bubble
		if ok, err := rw.TryRLockContext(t.Context()); ok || !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("TryRLockContext: %t, %v", ok, err)
		}
		cancel()
		if err := locktest.WaitBy(t, 100*time.Millisecond, asks, "the other gives up"); !errors.Is(
			err, context.Canceled,
		) {
			t.Errorf("RLockContext: %v", err)
		}
	})
}
