package systemtest

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// On a cluster, a recall reaches the holder whichever node it is subscribed on. No
// renewal is due within the test's timeout, so only the recall can release the lock.
func TestRetainedLockOnACluster(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	other := warlock.NewMutex(longTimeoutClient(t, a, b), locktest.Key, locktest.LongTTL)
	for _, newLocker := range locktest.Lockers {
		for _, useTryLock := range []bool{false, true} {
			client := longTimeoutClient(t, a, b)
			r := &locktest.Retainer{
				Locker: newLocker(client, locktest.LongTTL, warlock.WithRetention(time.Hour)),
				T:      t, Scripts: redistest.CountScripts(client),
			}
			redistest.Eventually(t, func() bool { return r.CountRequests(r.Use) == 0 },
				"the lock is retained")
			if !useTryLock {
				locktest.LockOnce(t, other)
			} else if other.TryLock() { // it waits only 50 ms for the holder, so it may fail
				locktest.Unlock(t, other)
			}
			redistest.Eventually(t, func() bool {
				return locktest.Inspect(t, client, locktest.Key).Mode == warlock.ModeFree
			}, "the lock is returned")
		}
	}
}

func longTimeoutClient(t *testing.T, a, b *redistest.Server) *redis.ClusterClient {
	client := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs:       []string{a.Addr, b.Addr},
		DialTimeout: redistest.HangTimeout, ReadTimeout: redistest.HangTimeout,
	})
	t.Cleanup(func() { _ = client.Close() })
	return client
}
