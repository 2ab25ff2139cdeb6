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

// In these tests the program uses all connections of its client. Locks are not delayed
// by that. systemtest has the same for Cluster and Sentinel.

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
				var faces []locktest.Locker
				for name, kind := range locktest.Kinds {
					writes, _ := kind(client, starvedTTL).Lock(name)
					_, reads := kind(client, starvedTTL).Lock("read " + name)
					if faces = append(faces, writes); reads.Exists() {
						faces = append(faces, reads)
					}
				}
				testStarved(t, faces, client)
			})
		})
	}
}

func TestManyLocksOfAStarvedClient(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(smallPool)
		embedding := struct{ *redis.Client }{client}
		var faces []locktest.Locker
		for _, key := range numberedIDs(30) {
			faces = append(faces, locktest.WriteLocker(warlock.NewMutex(embedding, key, starvedTTL)))
		}
		testStarved(t, faces, client)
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

// testStarved locks faces and takes all connections of clients. The leases must be
// renewed, and no call may wait for a connection.
func testStarved(t *testing.T, faces []locktest.Locker, clients ...*redis.Client) {
	together := func(limit time.Duration, call func(locktest.Locker) error) {
		t.Helper()
		results := make(chan error, len(faces))
		for _, f := range faces {
			go func() { results <- call(f) }()
		}
		for range faces {
			if err := locktest.WaitBy(t, limit, results, "the call returns"); err != nil {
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
