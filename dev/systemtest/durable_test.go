package systemtest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// untilDurable retries call while it returns ErrNotDurable. The WAIT timeout is
// at most a second, which a healthy replica may miss on a slow machine.
func untilDurable(t *testing.T, call func(context.Context) error) {
	t.Helper()
	redistest.Eventually(t, func() bool {
		err := call(locktest.Context(t))
		if err != nil && !errors.Is(err, warlock.ErrNotDurable) {
			t.Fatal(err)
		}
		return err == nil
	}, "the replicas acknowledge the call")
}

func patient(o *redis.Options) { o.ReadTimeout = redistest.HangTimeout }

// Promise: durability. A grant or a renewal is on the replica when the call returns.
func TestPromiseAReplicaHasTheLock(t *testing.T) {
	t.Parallel()
	master, replicas := redistest.StartReplicated(t, 1)
	for name, newLocker := range locktest.Lockers {
		f := newLocker(master.Client(patient), locktest.LongTTL, warlock.WithReplicas(1))
		untilDurable(t, f.LockContext)
		lease := f.Lease()
		status := locktest.Inspect(t, replicas[0].Admin, locktest.Key)
		if len(status.Holders) != 1 || status.Holders[0].ID != lease.ID() ||
			status.Fence < lease.Fence() {
			t.Errorf("%s: the replica has %+v, want the lease %s", name, status, lease.ID())
		}
		untilDurable(t, func(ctx context.Context) error { return lease.Extend(ctx, 2*locktest.LongTTL) })
		if ttl := replicas[0].TTL(locktest.Key); ttl <= locktest.LongTTL {
			t.Errorf("%s: the replica lacks the renewal: its TTL is %v", name, ttl)
		}
		locktest.MustUnlock(t, f)
	}
}

// With a stopped replica, a call returns ErrNotDurable and holds nothing.
func TestReplicaIsStopped(t *testing.T) {
	t.Parallel()
	master, replicas := redistest.StartReplicated(t, 1)
	client := master.Client(patient)
	m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithReplicas(1))
	replicas[0].Pause()
	if err := m.LockContext(locktest.Context(t)); !errors.Is(err, warlock.ErrNotDurable) {
		t.Errorf("LockContext: %v, want ErrNotDurable", err)
	}
	redistest.Eventually(t, func() bool { return master.Get(locktest.Key) == "" }, "it is free")
	replicas[0].Resume()
	untilDurable(t, m.LockContext)
	locktest.Unlock(t, m)
}

// WAIT goes to the lock's master, even after its slot has moved. Only one master has a replica.
func TestReplicasOnACluster(t *testing.T) {
	for _, name := range []string{"Mutex", "Keyed writes"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b, replica := replicaNode(t), replicaNode(t), replicaNode(t)
			redistest.Cluster(t, a, b)
			if a.Do("CLUSTER", "KEYSLOT", locktest.Key).(int64) > 8191 {
				a, b = b, a
			}
			attach(t, a, replica)
			a.AwaitReplicas(1)
			client := redis.NewClusterClient(&redis.ClusterOptions{
				Addrs: []string{a.Addr, b.Addr}, ReadTimeout: redistest.HangTimeout,
			})
			defer client.Close()
			f := locktest.Lockers[name](client, locktest.LongTTL, warlock.WithReplicas(1))
			untilDurable(t, f.LockContext)
			locktest.MustUnlock(t, f)
			redistest.MoveSlot(t, a, b, locktest.Key, func() {})
			// TryLockContext does not retry, so it must follow the slot within its request.
			ok, err := f.TryLockContext(locktest.Context(t))
			if ok || !errors.Is(err, warlock.ErrNotDurable) {
				t.Errorf("on the master without a replica: %t, %v, want ErrNotDurable", ok, err)
			}
		})
	}
}

// replicaNode starts a cluster node that syncs without delay and never fails over by itself.
func replicaNode(t *testing.T) *redistest.Server {
	t.Helper()
	return redistest.StartNode(t,
		"--repl-diskless-sync-delay", "0", "--cluster-replica-no-failover", "yes")
}

func attach(t *testing.T, master, replica *redistest.Server) {
	t.Helper()
	redistest.Meet(t, master, replica)
	id, _ := master.Do("CLUSTER", "MYID").(string)
	redistest.Eventually(t, func() bool {
		return replica.Admin.ClusterReplicate(t.Context(), id).Err() == nil
	}, "the node becomes a replica")
	// Until it knows all slots, it would report a cluster without masters to clients.
	redistest.Eventually(t, func() bool { return redistest.ClusterOK(replica) }, "it knows all slots")
}

// A renewal counts only if the replica has it, even if the key already lasts longer.
func TestRenewalThatChangesNothingNeedsTheReplica(t *testing.T) {
	for name, opts := range map[string][]warlock.Option{
		"writer": nil, "reader": {warlock.WithShared()}, "permit": {warlock.WithLimit(2)},
	} {
		t.Run(name, func(t *testing.T) {
			const ttl = time.Minute
			master, replicas := redistest.StartReplicated(t, 1)
			client := master.Client(patient)
			opts := append(opts, warlock.WithReplicas(1))
			var l *warlock.Lock
			untilDurable(t, func(ctx context.Context) (err error) {
				l, err = warlock.Acquire(ctx, client, "job", ttl, opts...)
				return err
			})
			must(t, warlock.Extend(t.Context(), master.Admin, "job", l.ID(), time.Hour))
			master.AwaitReplicas(1)
			replicas[0].Pause()
			if err := l.Extend(t.Context(), ttl); !errors.Is(err, warlock.ErrNotDurable) {
				t.Errorf("the renewal returned %v, want ErrNotDurable", err)
			}
			_ = l.Release(t.Context())
		})
	}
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
