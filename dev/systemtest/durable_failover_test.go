package systemtest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests trigger each failover manually. On a slow machine, a failure
// detector with a short timeout would also demote a healthy master.

// underLoad calls event while goroutines acquire new locks, half of them
// through a Keyed. It returns the lease IDs of all acquired locks, by key.
func underLoad(
	t *testing.T, event func(), client redis.UniversalClient, opts ...warlock.Option,
) (leases *sync.Map) {
	const goroutines, enough = 16, 200
	ctx, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	defer group.Wait()
	defer cancel()
	leases = new(sync.Map)
	k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL, opts...)
	var last, acquired atomic.Int64
	for g := range goroutines {
		group.Go(func() {
			for ctx.Err() == nil {
				id := fmt.Sprint(last.Add(1))
				f := locktest.KeyedWriteLocker(k, id)
				if g%2 == 0 {
					m := warlock.NewMutex(client, locktest.Prefix+id, locktest.LongTTL, opts...)
					f = locktest.WriteLocker(m)
				}
				if f.LockContext(ctx) == nil {
					leases.Store(locktest.Prefix+id, f.Lease().ID())
					acquired.Add(1)
				}
			}
		})
	}
	redistest.Eventually(t, func() bool { return acquired.Load() >= enough }, "locks are acquired")
	event()
	return leases
}

func wantLeases(t *testing.T, s *redistest.Server, leases *sync.Map) {
	t.Helper()
	for key, id := range leases.Range {
		if got := s.Get(key.(string)); got != id {
			t.Fatalf("the new master has %q for %s, want %q", got, key, id)
		}
	}
}

// Promise: durability. A lock that all replicas acknowledged survives a Sentinel failover.
func TestPromiseAFailoverKeepsDurableLocks(t *testing.T) {
	t.Parallel()
	master, replicas := redistest.StartReplicated(t, 2)
	sentinel := master.StartSentinel("invoices")
	admin := redis.NewSentinelClient(&redis.Options{Addr: sentinel.Addr})
	defer admin.Close()
	redistest.Eventually(t, func() bool {
		return len(admin.Replicas(t.Context(), "invoices").Val()) == len(replicas)
	}, "Sentinel knows the replicas")
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: "invoices", SentinelAddrs: []string{sentinel.Addr},
	})
	defer client.Close()
	leases := underLoad(t, master.Kill, client, warlock.WithReplicas(2))
	next := -1
	redistest.Eventually(t, func() bool {
		admin.Failover(t.Context(), "invoices") // fails until a replica qualifies, and once started
		next = slices.IndexFunc(replicas, func(s *redistest.Server) bool {
			return s.Info("role") == "master"
		})
		return next >= 0
	}, "there is a new master")
	wantLeases(t, replicas[next], leases)
}

func TestPromiseAFailoverOfAClusterKeepsDurableLocks(t *testing.T) {
	t.Parallel()
	master, addrs, replicas := replicatedCluster(t, 1)
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: addrs})
	defer client.Close()
	leases := underLoad(t, master.Kill, client, warlock.WithReplicas(1))
	replicas[0].Do("CLUSTER", "FAILOVER", "TAKEOVER")
	redistest.Eventually(t, func() bool { return redistest.ClusterOK(replicas[0]) }, "it takes over")
	wantLeases(t, replicas[0], leases)
}

// replicatedCluster starts three masters, one of which has n replicas and nearly all
// slots. It returns that master, the addresses of all masters, and the replicas.
func replicatedCluster(t *testing.T, n int) (
	master *redistest.Server, addrs []string, replicas []*redistest.Server,
) {
	t.Helper()
	all := []*redistest.Server{replicaNode(t), replicaNode(t), replicaNode(t)}
	master = all[0]
	master.AddSlots(2, 16383)
	all[1].AddSlots(0, 0)
	all[2].AddSlots(1, 1)
	for i, s := range all {
		s.Do("CLUSTER", "SET-CONFIG-EPOCH", i+1)
		addrs = append(addrs, s.Addr)
	}
	for range n {
		replicas = append(replicas, replicaNode(t))
	}
	all = append(all, replicas...)
	for i, s := range all {
		for _, other := range all[:i] {
			redistest.Meet(t, s, other)
		}
	}
	for _, replica := range replicas {
		attach(t, master, replica)
	}
	for _, s := range all {
		redistest.Eventually(t, func() bool { return redistest.ClusterOK(s) }, "the cluster is up")
	}
	master.AwaitReplicas(n)
	return master, slices.Clip(addrs), replicas // clients append to their Addrs
}

// After a cluster failover, a holder renews its lease on the new master and another
// client acquires locks there, even if the old master never redirects them.
func TestPromiseAHolderFollowsAFailoverOfACluster(t *testing.T) {
	for name, fail := range map[string]func(*redistest.Server){
		"killed": (*redistest.Server).Kill,
		"frozen": (*redistest.Server).Pause,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testHolderFollows(t, fail)
		})
	}
}

func testHolderFollows(t *testing.T, fail func(*redistest.Server)) {
	master, addrs, replicas := replicatedCluster(t, 2)
	client := func() redis.UniversalClient {
		c := redis.NewClusterClient(&redis.ClusterOptions{
			Addrs: addrs, ReadTimeout: time.Second, // the library retries after a timeout
			ClusterStateReloadInterval: time.Hour, // only the library looks for the new master
		})
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	plain := warlock.NewMutex(client(), "plain", locktest.LongTTL)
	durable := warlock.NewMutex(client(), "durable", locktest.LongTTL, warlock.WithReplicas(1))
	keyed := warlock.NewKeyed(client(), "keyed:", locktest.LongTTL)
	others := client()
	warlock.NewMutex(others, "first", locktest.LongTTL).Lock() // caches the old master's address
	plain.Lock()
	durable.Lock()
	keyed.Lock("1")
	master.AwaitReplicas(2)
	fail(master)
	replicas[0].Do("CLUSTER", "FAILOVER", "TAKEOVER")
	for _, lease := range []*warlock.Lease{plain.Lease(), durable.Lease(), keyed.Lease("1")} {
		redistest.Eventually(t, func() bool {
			err := lease.Extend(locktest.Context(t), locktest.LongTTL)
			if errors.Is(err, warlock.ErrLeaseLost) {
				t.Fatal(err)
			}
			return err == nil
		}, "the lease is renewed")
	}
	locktest.Lock(t, warlock.NewMutex(others, "second", locktest.LongTTL))
}
