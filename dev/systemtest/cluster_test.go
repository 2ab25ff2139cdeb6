package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// twoMasters returns a cluster that never mistakes a slow node for a failed one.
func twoMasters(t *testing.T) deployment {
	a := redistest.StartNode(t, "--cluster-node-timeout", "3600000")
	b := redistest.StartNode(t, "--cluster-node-timeout", "3600000")
	redistest.Cluster(t, a, b)
	d := deployment{masters: []*redistest.Server{a, b}}
	d.connect = func() redis.UniversalClient { return redis.NewClusterClient(d.clusterOptions()) }
	return d
}

func (d deployment) clusterOptions() *redis.ClusterOptions {
	return &redis.ClusterOptions{
		Addrs:       []string{d.masters[0].Addr, d.masters[1].Addr},
		DialTimeout: redistest.HangTimeout, ReadTimeout: redistest.HangTimeout,
	}
}

// The subtests share one cluster, because it takes two seconds to come up.
func TestOnACluster(t *testing.T) {
	t.Parallel()
	d := twoMasters(t)
	run := func(name string, test func(*testing.T)) {
		d.flush()
		t.Run(name, test)
	}
	run("waiting", func(t *testing.T) {
		// The keys are spread over both nodes, and a waiter may be subscribed on the other one.
		for _, key := range []string{"a", "b", "c", "d"} {
			d.waiting(t, key)
		}
	})
	run("killed subscriptions", d.resubscribeOnEachMaster)
	run("Keyed", d.hammerKeyed)
	run("tag in the key", func(t *testing.T) { d.everyCallWithAPrefix(t, "app:", "%s:{%d}") })
	run("tag in the prefix", func(t *testing.T) { d.everyCallWithAPrefix(t, "{app}:", "%s:%d") })
	run("List on one node", d.listOnOneNode)
	run("waiter in a moving slot", d.waitInMovingSlot)
	for _, moved := range []string{"nothing", "lock", "readers", "all"} {
		run("slot in which "+moved+" moved", func(t *testing.T) { d.renewInMovingSlot(t, moved) })
	}
	run("moving slot without ASKING", d.renewWithoutASKING)
	run("new client in a moving slot", d.extendInMovingSlot)
}

// resubscribeOnEachMaster checks that a client stays subscribed on each master on which it waits.
func (d deployment) resubscribeOnEachMaster(t *testing.T) {
	holder, waiter := d.client(t), d.client(t)
	ctx, cancel := context.WithCancel(t.Context())
	var waits sync.WaitGroup
	for _, key := range []string{"a", "b"} {
		m := warlock.NewMutex(holder, key, locktest.LongTTL)
		locktest.Lock(t, m)
		defer m.Unlock()
		waits.Go(func() { _ = warlock.NewMutex(waiter, key, locktest.LongTTL).LockContext(ctx) })
	}
	for _, s := range slices.Concat(d.masters, d.masters) {
		redistest.Eventually(t, func() bool { return locktest.Subscribers(t, s) > 0 }, "it subscribes")
		s.Do("CLIENT", "KILL", "TYPE", "pubsub")
	}
	cancel()
	waits.Wait()
}

// A process that is killed while it waits delays nobody, whichever master has the lock.
func TestPromiseExitOfAWaiterOnACluster(t *testing.T) {
	keys := []string{"b", "a"} // by the order of the masters
	if child.Role() != "" {
		client := redis.NewClusterClient(&redis.ClusterOptions{
			Addrs: []string{os.Getenv(childAddr)}, ReadTimeout: redistest.HangTimeout,
		})
		for _, key := range keys {
			go warlock.NewMutex(client, key, locktest.LongTTL).Lock()
		}
		_, _ = fmt.Scanln()
		return
	}
	t.Parallel()
	d := twoMasters(t)
	var locks []*warlock.Mutex
	for _, key := range keys {
		m := warlock.NewMutex(d.client(t), key, locktest.LongTTL)
		locktest.Lock(t, m)
		locks = append(locks, m)
	}
	p := child.Rerun(t, childAddr+"="+d.masters[0].Addr)
	for i, s := range d.masters {
		redistest.Eventually(t, func() bool {
			records := s.Admin.HVals(t.Context(), "warlock:{"+keys[i]+"}:waiters").Val()
			return len(records) == 1 && strings.HasSuffix(records[0], " 1 w")
		}, "the master has seen the waiter's subscription")
	}
	p.Kill()
	for i, s := range d.masters {
		redistest.Eventually(t, func() bool { return locktest.Subscribers(t, s) == 0 }, "it is gone")
		locktest.Unlock(t, locks[i])
		if locked, err := locks[i].TryLockContext(t.Context()); !locked {
			t.Fatalf("the dead waiter has the lock on %q: %v", keys[i], err)
		}
		locktest.Unlock(t, locks[i])
	}
}

func TestBehindSentinel(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	sentinel := s.StartSentinel("locks")
	d := deployment{[]*redistest.Server{s}, func() redis.UniversalClient {
		return redis.NewFailoverClient(&redis.FailoverOptions{
			MasterName: "locks", SentinelAddrs: []string{sentinel.Addr},
			DialTimeout: redistest.HangTimeout, ReadTimeout: redistest.HangTimeout,
		})
	}}
	t.Run("waiting", func(t *testing.T) { d.waiting(t, locktest.Key) })
	t.Run("prefix", func(t *testing.T) { d.everyCallWithAPrefix(t, "app:", "%s:{%d}") })
	t.Run("a Client at the Sentinel's port", func(t *testing.T) {
		client := sentinel.Client(locktest.NoRetries)
		err := warlock.NewMutex(client, locktest.Key, locktest.LongTTL).LockContext(locktest.Context(t))
		locktest.Contains(t, fmt.Sprint(err), "is a Sentinel", "NewFailoverClient")
		if errors.Is(err, warlock.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v, want a permanent error", err)
		}
	})
}

// waiting hands the lock between clients and checks that only its fence key remains.
func (d deployment) waiting(t *testing.T, key string) {
	d.passTwice(t, key)
	readAndWrite(t, key, d.client(t), d.client(t), d.client(t))
	for _, s := range d.masters {
		locktest.AssertOnlyFences(t, s)
	}
}

// passTwice hands the lock to a waiter on another client, and back.
func (d deployment) passTwice(t *testing.T, key string) {
	t.Helper()
	first := warlock.NewMutex(d.client(t), key, locktest.LongTTL)
	second := warlock.NewMutex(d.client(t), key, locktest.LongTTL)
	locktest.Lock(t, first)
	for range 2 {
		done := locktest.Go(func() error { return second.LockContext(locktest.Context(t)) })
		redistest.Eventually(t, func() bool { return d.subscribed(t, key) }, "the waiter subscribes")
		fence := first.Lease().Fence()
		locktest.Unlock(t, first)
		if err := locktest.Wait(t, done, "the waiter is woken"); err != nil {
			t.Fatal(err)
		}
		if got := second.Lease().Fence(); got <= fence {
			t.Errorf("%s: token %d after %d", key, got, fence)
		}
		first, second = second, first
	}
	locktest.Unlock(t, first)
}

// subscribed reports whether the waiter for key is queued and subscribed on some master.
func (d deployment) subscribed(t *testing.T, key string) bool {
	var queue, channels []string
	for _, s := range d.masters {
		queue = append(queue, s.Admin.ZRange(t.Context(), "warlock:{"+key+"}:queue", 0, 0).Val()...)
		channels = append(channels, locktest.Channels(t, s)...)
	}
	if len(queue) == 0 {
		return false
	}
	subscriber, _, _ := strings.Cut(queue[0], ":")
	return slices.Contains(channels, "warlock:mailbox:"+subscriber)
}

// readAndWrite hands the lock from readers to a writer, and back.
func readAndWrite(t *testing.T, key string, watch, one, other redis.UniversalClient) {
	t.Helper()
	a := warlock.NewRWMutex(one, key, locktest.LongTTL)
	b := warlock.NewRWMutex(other, key, locktest.LongTTL)
	queued := func() {
		t.Helper()
		redistest.Eventually(t, func() bool {
			return watch.ZCard(t.Context(), "warlock:{"+key+"}:queue").Val() == 1
		}, "one waiter is queued in Redis")
	}
	locktest.RLock(t, a)
	if err := locktest.RLock(t, b).Extend(t.Context(), 2*locktest.LongTTL); err != nil {
		t.Error(err)
	}
	locktest.RUnlock(t, a)
	written := locktest.Go(func() error { return a.LockContext(locktest.Context(t)) })
	queued()
	locktest.RUnlock(t, b)
	if err := locktest.Wait(t, written, "the writer has the lock"); err != nil {
		t.Fatal(err)
	}
	read := locktest.Go(func() error { return b.RLockContext(locktest.Context(t)) })
	queued()
	a.Unlock()
	if err := locktest.Wait(t, read, "the reader has the lock"); err != nil {
		t.Fatal(err)
	}
	locktest.RUnlock(t, b)
}

func (d deployment) hammerKeyed(t *testing.T) {
	var processes []locktest.Process
	for range 3 {
		processes = append(processes, locktest.Kinds["Keyed"](d.client(t), locktest.LongTTL))
	}
	locktest.Hammer(t, processes, locktest.Load{IDs: 8, Readers: 2, Writers: 2, Iterations: 3})
	for _, s := range d.masters {
		locktest.AssertOnlyFences(t, s)
		if len(s.Keys()) == 0 {
			t.Error("a node had none of the locks")
		}
	}
}

// listOnOneNode checks that List does not present one node's locks as the whole
// cluster's, even if the ACL denies the CLUSTER command.
func (d deployment) listOnOneNode(t *testing.T) {
	node := d.masters[0]
	client := node.Client(func(o *redis.Options) {
		o.Username, o.Password = locktest.User, locktest.Password
	})
	locktest.SetUser(node, locktest.DocumentedACL(t, "../..", locktest.ACLList)...)
	for _, c := range []struct{ rule, text string }{
		{"+cluster|info", "only some of the locks"}, {"-cluster", "CLUSTER"},
	} {
		locktest.SetUser(node, c.rule)
		var last error
		for _, last = range warlock.List(t.Context(), client, locktest.Key) {
		}
		locktest.Contains(t, fmt.Sprint(last), c.text)
	}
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
	if err := client.Close(); err != nil {
		t.Fatal(err)
	}
	if err := locktest.Wait(t, done, "the wait ends"); !errors.Is(err, redis.ErrClosed) {
		t.Errorf("LockContext: %v", err)
	}
}

// Sentinel's ClusterClient talks to servers that have databases, and a SELECT moves no lock there.
// Its user may only touch keys with the prefix that a hook adds.
func TestSelectBehindSentinel(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	locktest.SetUser(s, "on", "nopass", "~app:*", "&*", "+@all")
	sentinel := s.StartSentinel("locks")
	for _, db := range []int{0, 3} {
		holder := warlock.NewMutex(s.Client(func(o *redis.Options) { o.DB = db }),
			"app:{k}", locktest.LongTTL)
		holder.Lock()
		client := redis.NewFailoverClusterClient(&redis.FailoverOptions{
			MasterName: "locks", SentinelAddrs: []string{sentinel.Addr}, DB: db,
			Username: locktest.User, Password: "any",
			DialTimeout: redistest.HangTimeout, ReadTimeout: redistest.HangTimeout,
		})
		if err := client.Do(t.Context(), "SELECT", 5).Err(); err != nil {
			t.Fatal(err)
		}
		m := warlock.NewMutex(redistest.Prefixed(client, "app:"), "{k}", locktest.LongTTL)
		if locked, err := m.TryLockContext(t.Context()); locked || err != nil {
			t.Errorf("in database %d, a try on a held lock returns %v, %v", db, locked, err)
		}
		holder.Unlock()
		_ = client.Close()
	}
}
