package contract_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests the application exhausts its client's pool, which must not
// delay locks. systemtest has the Cluster and Sentinel versions.

const starvedPool, starvedTTL = 3, 3 * time.Second

func smallPool(o *redis.Options) { o.PoolSize = starvedPool }

type permissiveLimiter struct{}

func (permissiveLimiter) Allow() error       { return nil }
func (permissiveLimiter) ReportResult(error) {}

func TestLocksOfAStarvedClient(t *testing.T) {
	for name, option := range map[string]func(*redis.Options){
		"PoolSize":       smallPool,
		"MaxActiveConns": func(o *redis.Options) { o.MaxActiveConns = starvedPool },
		"Limiter":        func(o *redis.Options) { smallPool(o); o.Limiter = permissiveLimiter{} },
	} {
		t.Run(name, func(t *testing.T) {
			redistest.AllowPoolWaits(t)
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client(option)
				var lockers []locktest.Locker
				for name, kind := range locktest.Kinds {
					writes, _ := kind(client, starvedTTL).Lock(name)
					_, reads := kind(client, starvedTTL).Lock("read " + name)
					lockers = append(lockers, writes)
					if reads.Exists() {
						lockers = append(lockers, reads)
					}
				}
				testStarved(t, lockers, client)
			})
		})
	}
}

func TestManyLocksOfAStarvedClient(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(smallPool)
		var lockers []locktest.Locker
		for _, key := range numberedIDs(30) {
			m := warlock.NewMutex(wrap(client), key, starvedTTL)
			lockers = append(lockers, locktest.WriteLocker(m))
		}
		testStarved(t, lockers, client)
	})
}

func TestReplicatedLockOfAStarvedClient(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetReplicas(1)
		client := s.Client(smallPool)
		m := warlock.NewMutex(client, locktest.Key, starvedTTL, warlock.WithReplicas(1))
		testStarved(t, []locktest.Locker{locktest.WriteLocker(m)}, client)
	})
}

func TestQuorumLockOfStarvedClients(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		a := s.Client(smallPool)
		b, c := redistest.StartInBubble(t).Client(smallPool), redistest.StartInBubble(t).Client(smallPool)
		m := warlock.NewQuorumMutex([]redis.UniversalClient{a, b, c}, locktest.Key, starvedTTL,
			warlock.QuorumPersistent())
		testStarved(t, []locktest.Locker{locktest.WriteLocker(m)}, a, b, c)
	})
}

// testStarved acquires lockers and then exhausts the clients' pools. The leases
// must still be renewed, and no call may wait for a connection.
func testStarved(t *testing.T, lockers []locktest.Locker, clients ...*redis.Client) {
	together := func(limit time.Duration, call func(locktest.Locker) error) {
		t.Helper()
		results := make(chan error, len(lockers))
		for _, f := range lockers {
			go func() { results <- call(f) }()
		}
		for range lockers {
			if err := locktest.WaitWithin(t, limit, results, "the call returns"); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
	}
	lock := func(f locktest.Locker) error { return f.LockContext(t.Context()) }
	unlock := func(f locktest.Locker) error { return f.UnlockContext(t.Context()) }
	together(0, lock)
	for _, client := range clients {
		for range starvedPool {
			conn := client.Conn()
			defer conn.Close()
			if err := conn.Ping(t.Context()).Err(); err != nil {
				t.Fatal(err)
			}
		}
	}
	time.Sleep(starvedTTL)
	together(batchDelay, func(f locktest.Locker) error {
		return f.Lease().Extend(t.Context(), 2*starvedTTL)
	})
	together(0, unlock)
	together(0, lock)
	together(0, unlock)
}
