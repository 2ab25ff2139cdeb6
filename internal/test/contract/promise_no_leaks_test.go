package contract_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const expiringTTL = 2 * time.Second

// eachBackend runs test with single-server mutexes and with quorum mutexes.
// Their leases last for expiringTTL and are not renewed.
func eachBackend(t *testing.T, test func(t *testing.T, newMutex func() *warlock.Mutex)) {
	t.Run("server", func(t *testing.T) {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := s.Client()
			test(t, func() *warlock.Mutex {
				return warlock.NewMutex(client, locktest.Key, expiringTTL, warlock.WithoutRenewal())
			})
		})
	})
	t.Run("quorum", func(t *testing.T) {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			clients := []redis.UniversalClient{
				s.Client(), redistest.StartInBubble(t).Client(), redistest.StartInBubble(t).Client(),
			}
			test(t, func() *warlock.Mutex {
				return warlock.NewQuorumMutex(clients, locktest.Key, expiringTTL,
					warlock.WithoutRenewal(), warlock.QuorumPersistent())
			})
		})
	})
}

// A Mutex that is locked and dropped is garbage collected after it expires.
func TestPromiseExpiredMutexIsCollected(t *testing.T) {
	eachBackend(t, func(t *testing.T, newMutex func() *warlock.Mutex) {
		m, other := newMutex(), newMutex() // other keeps the per-client state alive
		m.Lock()
		dropped := weak.Make(m)
		time.Sleep(time.Minute)
		runtime.GC()
		if dropped.Value() != nil {
			t.Error("the Mutex is still in memory")
		}
		locktest.LockOnce(t, other)
	})
}

// A Mutex whose wait timed out can be garbage collected before the TTL has passed.
func TestAbandonedMutexIsCollected(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		waits := func() weak.Pointer[warlock.Mutex] {
			m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
			mustMatch(t, callWithin(time.Second, m.LockContext), context.DeadlineExceeded)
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

// Promise: calls that time out during an outage leave no pile of goroutines
// behind and cause no flood of requests afterwards.
func TestPromiseOutageLeaksNoGoroutines(t *testing.T) {
	const callers, calls, limit = 100, 4, 50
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
							err := callWithin(50*time.Millisecond, m.LockContext)
							if !errors.Is(err, context.DeadlineExceeded) {
								t.Errorf("LockContext: %v", err)
							}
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
				locktest.LockOnce(t, m)
			})
		})
	}
}

// An ID that was used once leaves nothing in memory. This needs a real server,
// because miniredis would keep its keys on the same heap.
func TestPromiseUsedIDsLeakNoMemory(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		const warmUp, n = 500, 2500
		k := locktest.NewKeyed(s, locktest.LongTTL)
		heapAfter := func(first, count int) uint64 {
			for i := range count {
				id := fmt.Sprintf("%064d", first+i)
				k.Lock(id)
				k.Unlock(id)
			}
			s.WaitIdle()
			var m runtime.MemStats
			runtime.GC()
			runtime.GC() // empties sync.Pools
			runtime.ReadMemStats(&m)
			return m.HeapAlloc
		}
		// A key alone takes more than the limit. The bounded lists of ended IDs take half of it.
		before := heapAfter(0, warmUp)
		if after := heapAfter(warmUp, n); after > before+n*64 {
			t.Errorf("the heap grew by %d bytes over %d IDs", after-before, n)
		}
		locktest.AssertUnused(t, k)
	})
}

// Expired Locks log nothing and are garbage collected while the client stays in use.
func TestPromiseNothingIsLeftOfExpiredLocks(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const n = 50
		log, client := new(redistest.Log), s.Client()
		var observers []weak.Pointer[locktest.Recorder] // each is reachable from one Lock
		for _, key := range numberedIDs(n) {
			events := new(locktest.Recorder)
			observers = append(observers, weak.Make(events))
			_, err := warlock.Acquire(t.Context(), client, key, acquireTTL,
				warlock.WithoutRenewal(), warlock.WithLogger(log.Logger()),
				warlock.WithObserver(events))
			mustMatch(t, err, nil)
		}
		defer wantRelease(t, mustAcquire(t, client), nil)
		time.Sleep(acquireTTL)
		s.WaitIdle()
		runtime.GC()
		alive := slices.DeleteFunc(observers, func(p weak.Pointer[locktest.Recorder]) bool {
			return p.Value() == nil
		})
		if len(alive) > 0 {
			t.Errorf("%d of %d expired Locks are still in memory", len(alive), n)
		}
		if log.String() != "" {
			t.Errorf("the log is %q", log)
		}
	})
}

// Once the only waiter holds the lock, the client's subscription ends.
func TestHolderUnsubscribes(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder := mutexOf(s.Client())
		holder.Lock()
		waiter := locktest.Begin(t, mutexOf(s.Client()).LockContext)
		waitSubscribed(t, s, 1)
		holder.Unlock()
		waiter.Succeeds()
		ended := func() bool { return locktest.Subscribers(t, s) == 0 }
		redistest.Within(t, 2*time.Second, ended, "the subscription ends")
	})
}
