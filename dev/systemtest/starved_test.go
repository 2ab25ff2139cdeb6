package systemtest

import (
	"strconv"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests the application blocks all of its client's connections in BLPOP, so a
// command that waited for one would hang. internal/test/contract covers other clients.

const starvedPool = 3

func TestLocksOfAStarvedClusterClient(t *testing.T) {
	s := redistest.StartNode(t)
	s.AddSlots(0, 16383)
	redistest.Eventually(t, func() bool { return redistest.ClusterOK(s) }, "the cluster is up")
	testStarved(t, s, redis.NewClusterClient(&redis.ClusterOptions{
		Addrs: []string{s.Addr}, PoolSize: starvedPool, PoolTimeout: time.Hour,
		DialTimeout: redistest.HangTimeout, ReadTimeout: redistest.HangTimeout,
	}))
}

func TestLocksOfAStarvedFailoverClient(t *testing.T) {
	s := redistest.Start(t)
	testStarved(t, s, redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: "work", SentinelAddrs: []string{s.StartSentinel("work").Addr},
		PoolSize: starvedPool, PoolTimeout: time.Hour,
		DialTimeout: redistest.HangTimeout, ReadTimeout: redistest.HangTimeout,
	}))
}

func testStarved(t *testing.T, s *redistest.Server, client redis.UniversalClient) {
	defer client.Close()
	clock := clockwork.NewFakeClock()
	m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithClock(clock))
	l := locktest.Lock(t, m)
	for range starvedPool {
		go client.BLPop(t.Context(), 0, "work") // until the client is closed
	}
	redistest.Eventually(t,
		func() bool { return s.Info("blocked_clients") == strconv.Itoa(starvedPool) },
		"all connections are blocked")
	renewed(t, clock, l)
	if err := l.Extend(locktest.Context(t), 2*locktest.LongTTL); err != nil {
		t.Error(err)
	}
	locktest.Unlock(t, m)
	locktest.LockOnce(t, m)
}
