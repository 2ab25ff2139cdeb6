package contract_test

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// batchDelay is how long a Keyed, Semaphore or quorum delays a renewal to batch it.
const batchDelay = 10 * time.Millisecond

func numberedIDs(n int) (ids []string) {
	for i := range n {
		ids = append(ids, strconv.Itoa(i))
	}
	return ids
}

// lockEach locks the ids one by one, and returns their leases.
func lockEach(k *warlock.Keyed, ids []string) (leases []*warlock.Lease) {
	for _, id := range ids {
		k.Lock(id)
		leases = append(leases, k.Lease(id))
	}
	return leases
}

// Renewals of leases acquired together are spread between a quarter and a third
// of the TTL. No goroutines are kept between renewals.
func TestKeyedRenewalsAreSpread(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const n, ttl = 100, 12 * time.Second
		k, before := locktest.NewKeyed(s, ttl), runtime.NumGoroutine()
		leases := lockEach(k, numberedIDs(n))
		first := leases[0].Deadline()
		renewedAfter := func(d time.Duration) (renewed int) {
			time.Sleep(d)
			s.WaitIdle()
			for _, l := range leases {
				if l.Deadline().After(first) {
					renewed++
				}
			}
			return renewed
		}
		early := renewedAfter(ttl/3 - ttl/12)
		half := renewedAfter(ttl / 24)
		all := renewedAfter(ttl/24 + batchDelay)
		if early != 0 || half == 0 || half == n || all != n {
			t.Errorf("%d, %d and %d leases were renewed, want none, some and all", early, half, all)
		}
		if more := runtime.NumGoroutine() - before; more > n/10 {
			t.Errorf("%d locks keep %d goroutines", n, more)
		}
	})
}

// A dropped batch of renewals is retried in time, before the client's read timeout.
func TestDroppedRenewalsAreRetried(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 3 * time.Second
		client := s.Client(func(o *redis.Options) { o.ReadTimeout = 2 * ttl })
		leases := lockEach(warlock.NewKeyed(client, locktest.Prefix, ttl), numberedIDs(50))
		s.Link.FailNext(4, redistest.Dropped) // the number in flight before others queue
		time.Sleep(ttl)
		for i, l := range leases {
			if err := context.Cause(l.Context()); err != nil {
				t.Fatalf("lease %d: %v", i, err)
			}
		}
	})
}

// Waiting for many keys takes one subscription and no connections beyond the pools.
func TestManyWaits(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		const pool = 5
		n := 10_000
		if !redistest.Long() {
			n = 300
		}
		client := s.Client(func(o *redis.Options) { o.PoolSize, o.PipelinePoolSize = pool, pool })
		ctx, cancel := context.WithCancel(t.Context())
		var group sync.WaitGroup
		for _, key := range numberedIDs(n) {
			s.Do("SET", key, foreignID)
			group.Go(func() {
				err := warlock.NewMutex(client, key, locktest.LongTTL).LockContext(ctx)
				if !errors.Is(err, context.Canceled) {
					t.Errorf("LockContext: %v", err)
				}
			})
		}
		s.WaitIdle()
		if got := s.Do("DBSIZE"); got != int64(4*n) || locktest.Subscribers(t, s) != 1 {
			t.Errorf("%d keys and %d subscriptions, want %d and 1", got, locktest.Subscribers(t, s), 4*n)
		}
		if got := client.PoolStats(); got.PubSubStats.Created != 1 || got.Misses > pool {
			t.Errorf("the client has dialed too often: %+v", got)
		}
		cancel()
		group.Wait()
		redistest.Eventually(t, func() bool { return s.Do("DBSIZE") == int64(n) }, "the queues are gone")
		redistest.After(t, time.Second, func() bool { return locktest.Subscribers(t, s) == 0 },
			"the subscription ends")
	})
}

// Timeouts on many IDs while the server hangs leave a bounded number of goroutines.
func TestManyTimeoutsInAnOutage(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const callers, calls, ttl = 300, 20, 100 * time.Millisecond
		const inFlight = 32 * 64 // roughly a Keyed's limit of requests in flight per server
		k := warlock.NewKeyed(s.Client(func(o *redis.Options) { o.PoolSize = 10 }), locktest.Prefix, ttl)
		k.Lock("0")
		k.Unlock("0")
		s.Pause()
		before := runtime.NumGoroutine()
		var group sync.WaitGroup
		for _, id := range numberedIDs(callers) {
			group.Go(func() {
				for range calls {
					if _, err := k.TryLockContext(t.Context(), id); !errors.Is(err, warlock.ErrUnavailable) {
						t.Errorf("TryLockContext: %v, want ErrUnavailable", err)
					}
				}
			})
		}
		group.Wait()
		s.WaitIdle()
		if left := runtime.NumGoroutine() - before; left > inFlight+2*callers {
			t.Errorf("%d calls left %d goroutines", callers*calls, left)
		}
	})
}

// An ID that was used once leaves nothing in memory. This needs a real server,
// because miniredis would keep its keys on the same heap.
func TestPromiseUsedIDsLeakNoMemory(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		const n = 1000
		k, ids := locktest.NewKeyed(s, locktest.LongTTL), numberedIDs(n+10)
		heapAfter := func(ids []string) uint64 {
			for _, id := range ids {
				k.Lock(id)
				k.Unlock(id)
			}
			var m runtime.MemStats
			runtime.GC()
			runtime.GC() // empties sync.Pools
			runtime.ReadMemStats(&m)
			return m.HeapAlloc
		}
		before := heapAfter(ids[n:])
		if after := heapAfter(ids[:n]); after > before+n*64 { // a key alone takes that much
			t.Errorf("the heap grew by %d bytes over %d IDs", after-before, n)
		}
		runtime.KeepAlive(ids)
		locktest.AssertUnused(t, k)
	})
}
