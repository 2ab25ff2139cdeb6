package systemtest

import (
	"context"
	"errors"
	"math"
	"net"
	"slices"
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

// A dnsName stands for the name of a server, which a failover moves to another one.
type dnsName struct {
	atomic.Pointer[redistest.Server]
}

// client returns a client whose new connections go to the server that has the name.
func (n *dnsName) client() *redis.Client {
	return n.Load().Client(func(o *redis.Options) {
		o.PoolSize = idleConnections
		o.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, n.Load().Addr)
		}
	})
}

const idleConnections = 100

// The server's name moves to its replica, and the open connections stay with the old master.
func TestPromiseLeaseSurvivesFailoverByName(t *testing.T) {
	t.Parallel()
	old, replicas := redistest.StartReplicated(t, 1)
	var name dnsName
	name.Store(old)
	client := name.client()
	redistest.FillPools(t, client, idleConnections, 0)
	m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
	lease := locktest.Lock(t, m)
	old.AwaitReplicas(1)
	old.Do("FAILOVER")
	redistest.Eventually(t, func() bool {
		return old.Info("master_failover_state") == "no-failover" && old.Info("role") == "slave"
	}, "the servers have changed roles")
	name.Store(replicas[0])

	must(t, lease.Extend(locktest.Context(t), 2*locktest.LongTTL))
	if ttl := replicas[0].TTL(locktest.Key); ttl <= locktest.LongTTL {
		t.Errorf("the new master lacks the renewal: its TTL is %v", ttl)
	}
	locktest.Unlock(t, m)
}

// A load balancer forgets all open connections. Trying each of them would take five minutes.
func TestPromiseReleaseSurvivesSilentConnections(t *testing.T) {
	t.Parallel()
	s, link := redistest.Start(t), new(redistest.Link)
	client := link.Client(s, func(o *redis.Options) { o.PoolSize = idleConnections })
	redistest.FillPools(t, client, idleConnections, 0)
	m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
	locktest.Lock(t, m)
	link.Silence()
	locktest.Unlock(t, m)
	if id := s.Get(locktest.Key); id != "" {
		t.Errorf("the lock is still held by %s", id)
	}
}

// A client still subscribed on a demoted master notices that the new master
// does not see its subscription, and resubscribes there. Until then it polls.
func TestSubscriptionIsLeftOnADemotedMaster(t *testing.T) {
	t.Parallel() // it mostly waits
	old, replicas := redistest.StartReplicated(t, 1)
	next := replicas[0]
	var name dnsName
	name.Store(old)
	holder := warlock.NewMutex(name.client(), locktest.Key, locktest.LongTTL)
	waiter := warlock.NewMutex(name.client(), locktest.Key, locktest.LongTTL)
	locktest.Lock(t, holder)
	done := locktest.Go(func() error { return waiter.LockContext(locktest.Context(t)) })
	redistest.Eventually(t, func() bool { return locktest.Subscribers(t, old) == 1 }, "it subscribes")
	locktest.WaitQueued(t, old, 1)

	redistest.Eventually(t, func() bool { return next.Do("ZCARD", locktest.Queue) == int64(1) },
		"the replica has caught up")
	next.Do("REPLICAOF", "NO", "ONE")
	host, port, err := net.SplitHostPort(next.Addr)
	must(t, err)
	name.Store(next)
	old.Do("REPLICAOF", host, port)
	old.Do("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")

	redistest.Eventually(t, func() bool {
		return locktest.Subscribers(t, next) == 1 && locktest.Subscribers(t, old) == 0
	}, "the waiter subscribes on the new master")
	locktest.Unlock(t, holder)
	must(t, locktest.Wait(t, done, "the waiter has the lock"))
	locktest.Unlock(t, waiter)
}

// A misplacedClient subscribes on a replica of the server that has its locks.
type misplacedClient struct {
	redis.UniversalClient
	replica *redis.Client
	left    atomic.Int64 // number of subscriptions still to go to the replica
}

func (c *misplacedClient) Subscribe(ctx context.Context, channels ...string) *redis.PubSub {
	if c.left.Add(-1) >= 0 {
		return c.replica.Subscribe(ctx, channels...)
	}
	return c.UniversalClient.Subscribe(ctx, channels...)
}

// PUBLISH is replicated, so a waiter subscribed on a replica receives its grants
// although the master counts no subscriber. Those grants must not be revoked.
func TestPromiseExclusionWithSubscriptionsOnReplica(t *testing.T) {
	t.Parallel()
	master, replicas := redistest.StartReplicated(t, 1)
	var processes []locktest.Process
	for _, n := range []int64{1, math.MaxInt64, math.MaxInt64} {
		client := &misplacedClient{UniversalClient: master.Client(), replica: replicas[0].Client()}
		client.left.Store(n)
		processes = append(processes, locktest.Kinds["Mutex"](client, locktest.LongTTL))
	}
	locktest.Hammer(t, processes, locktest.Load{IDs: 1, Writers: 2, Iterations: 30})
	locktest.AssertOnlyFences(t, master)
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

func TestClusterClientClosedDuringMasterFailure(t *testing.T) {
	t.Parallel() // it mostly waits
	master, addrs, _ := replicatedCluster(t, 0)
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: addrs})
	locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.LongTTL))
	master.Kill()
	done := locktest.Go(func() error {
		return warlock.NewMutex(client, locktest.Key, locktest.LongTTL).LockContext(locktest.Context(t))
	})
	redistest.Eventually(t, func() bool {
		err := client.Get(t.Context(), locktest.Key).Err()
		return errors.Is(err, redis.ErrClusterTopologyUnhealthy) || // Redis 7
			redis.IsClusterDownError(err) // Redis 8
	}, "the client knows that the master has failed")
	must(t, client.Close())
	if err := locktest.Wait(t, done, "the wait ends"); !errors.Is(err, redis.ErrClosed) {
		t.Errorf("LockContext: %v", err)
	}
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
