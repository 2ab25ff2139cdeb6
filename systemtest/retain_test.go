package systemtest

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// On a cluster, a recall reaches the holder on whichever node it has subscribed. The
// lease is not due for renewal within the test's limit, so nothing else returns it.
func TestRetainedLockOnACluster(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	other := warlock.NewMutex(patientClusterClient(t, a, b), locktest.Key, locktest.LongTTL)
	for _, newFace := range locktest.Lockers {
		for _, tries := range []bool{false, true} {
			client := patientClusterClient(t, a, b)
			r := &locktest.Retainer{
				Locker: newFace(client, locktest.LongTTL, warlock.WithRetention(time.Hour)),
				T:      t, Scripts: redistest.CountScripts(client),
			}
			redistest.Eventually(t, func() bool { return r.CountRequests(r.Use) == 0 }, "the lock is retained")
			if !tries {
				locktest.LockOnce(t, other)
			} else if other.TryLock() { // it waits 50 ms for the holder, who may be slower
				locktest.Unlock(t, other)
			}
			redistest.Eventually(t, func() bool {
				return locktest.Inspect(t, client, locktest.Key).Mode == warlock.ModeFree
			}, "the lock is returned")
		}
	}
}

func patientClusterClient(t *testing.T, a, b *redistest.Server) *redis.ClusterClient {
	client := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs: []string{a.Addr, b.Addr}, DialTimeout: redistest.HangTimeout, ReadTimeout: redistest.HangTimeout,
	})
	t.Cleanup(func() { _ = client.Close() })
	return client
}
