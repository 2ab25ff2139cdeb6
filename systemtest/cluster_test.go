package systemtest

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of clusters, and of masters that a Sentinel watches.

// A cluster's own troubles: no slot is served, and a slot is under migration.
func TestClusterTroubleIsWaitedOut(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	client := a.Client(locktest.NoRetries)
	m := warlock.NewMutex(client, locktest.Key, locktest.Long)
	expect := func(says string, end func()) {
		t.Helper()
		_, err := m.TryLockContext(t.Context())
		if err == nil {
			t.Fatalf("TryLockContext succeeded, want %s", says)
		}
		locktest.Contains(t, err.Error(), says)
		done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
		end()
		if err := locktest.Wait(t, done, "LockContext returns"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
	}
	expect("CLUSTERDOWN", func() { a.Do("CLUSTER", "ADDSLOTSRANGE", 0, 16383) })

	redistest.Meet(t, a, b)
	slot := a.Do("CLUSTER", "KEYSLOT", locktest.Key)
	a.Do("CLUSTER", "SETSLOT", slot, "MIGRATING", b.Do("CLUSTER", "MYID"))
	expect("TRYAGAIN", func() { a.Do("CLUSTER", "SETSLOT", slot, "STABLE") }) // the fence is there, the lock is not
}

// Promise: one slot. A cluster refuses scripts that touch what they did not
// declare, or more than one slot.
func TestPromiseOneSlotOnACluster(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	s := redistest.StartNode(t)
	s.Do("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
	redistest.Eventually(t, func() bool { return redistest.ClusterOK(s) }, "the cluster is up")
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{s.Addr}})
	defer client.Close()
	for _, k := range []string{"a", "{a}", "x{a}y", "}{a}", "a{b"} {
		m := warlock.NewMutex(client, k, locktest.Long)
		l := locktest.Lock(t, m)
		if err := l.Extend(t.Context(), 2*locktest.Long); err != nil {
			t.Errorf("%q: Extend: %v", k, err)
		}
		if err := warlock.Extend(t.Context(), client, k, l.ID(), 3*locktest.Long); err != nil {
			t.Errorf("%q: Extend by ID: %v", k, err)
		}
		locktest.Unlock(t, m)
		locktest.Lock(t, m)
		if err := warlock.Release(t.Context(), client, k, m.Lease().ID()); err != nil {
			t.Errorf("%q: Release by ID: %v", k, err)
		}
	}
}

// passTwice lets a waiter on another client be woken with the lock, both ways.
// A waiter listens at one of the servers.
func passTwice(t *testing.T, key string, servers []*redistest.Server, a, b redis.UniversalClient) {
	t.Helper()
	first, second := warlock.NewMutex(a, key, locktest.Long), warlock.NewMutex(b, key, locktest.Long)
	locktest.Lock(t, first)
	known := make(map[string]bool) // mailboxes, which may stay open for a second
	for range 2 {
		done := locktest.Result(func() error { return second.LockContext(locktest.Within(t)) })
		before := len(known)
		redistest.Eventually(t, func() bool {
			for _, s := range servers {
				for _, channel := range locktest.Channels(t, s) {
					known[channel] = true
				}
			}
			return len(known) > before
		}, "the waiter listens")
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

// readAndWrite lets two processes read, one wait to write meanwhile, and the
// other to read. Their locks are named key; a third client watches the queue.
func readAndWrite(t *testing.T, key string, watch, one, other redis.UniversalClient) {
	t.Helper()
	a, b := warlock.NewRWMutex(one, key, locktest.Long), warlock.NewRWMutex(other, key, locktest.Long)
	queued := func() {
		t.Helper()
		redistest.Eventually(t, func() bool {
			return watch.ZCard(t.Context(), "warlock:{"+key+"}:queue").Val() == 1
		}, "one waits in Redis")
	}
	locktest.RLock(t, a)
	if err := locktest.RLock(t, b).Extend(t.Context(), 2*locktest.Long); err != nil {
		t.Error(err)
	}
	locktest.RUnlock(t, a)
	written := locktest.Result(func() error { return a.LockContext(locktest.Within(t)) })
	queued()
	locktest.RUnlock(t, b)
	if err := locktest.Wait(t, written, "the writer has the lock"); err != nil {
		t.Fatal(err)
	}
	read := locktest.Result(func() error { return b.RLockContext(locktest.Within(t)) })
	queued()
	a.Unlock()
	if err := locktest.Wait(t, read, "the reader has the lock"); err != nil {
		t.Fatal(err)
	}
	locktest.RUnlock(t, b)
}

// On a cluster the lock is with one node and the subscription may be with
// another.
func TestWaitingOnACluster(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	client := func() redis.UniversalClient {
		c := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{a.Addr, b.Addr}})
		t.Cleanup(func() { _ = c.Close() }) // nothing is under way
		return c
	}
	for _, key := range []string{"a", "b", "c", "d"} { // on either node
		passTwice(t, key, []*redistest.Server{a, b}, client(), client())
		readAndWrite(t, key, client(), client(), client())
		locktest.OnlyFence(t, a)
		locktest.OnlyFence(t, b)
	}
}

// Behind Sentinel, whose clients look like any other's.
func TestWaitingBehindSentinel(t *testing.T) {
	s := redistest.Start(t)
	sentinel := s.StartSentinel("invoices")
	client := func() redis.UniversalClient {
		c := redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "invoices", SentinelAddrs: []string{sentinel.Addr}})
		t.Cleanup(func() { _ = c.Close() }) // nothing is under way
		return c
	}
	passTwice(t, locktest.Key, []*redistest.Server{s}, client(), client())
	readAndWrite(t, locktest.Key, client(), client(), client())
	locktest.OnlyFence(t, s)
}

// A cluster has begun to move a slot, and does not go on. Leases in it outlast their ttl, wherever
// their keys are.
func TestLeasesInASlotThatIsHalfMoved(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	// go-redis repeats a renewal for a while before it says TRYAGAIN.
	const ttl = 3 * time.Second
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{a.Addr, b.Addr}})
	t.Cleanup(func() { _ = client.Close() }) // nothing is under way
	keyed := warlock.NewKeyed(client, "slot:", ttl)
	for _, moved := range []string{"", "lock", "readers", "all"} {
		t.Run("moved: "+moved, func(t *testing.T) {
			const tag = "{half}"
			m := warlock.NewMutex(client, tag+"m"+moved, ttl)
			rw := warlock.NewRWMutex(client, tag+"rw"+moved, ttl)
			id := tag + moved
			m.Lock()
			rw.RLock()
			keyed.Lock(id)
			from, to := a, b
			if len(a.Keys()) == 0 {
				from, to = b, a
			}
			redistest.OpenSlot(t, from, to, tag)
			for _, key := range from.Keys() {
				isLock := !strings.Contains(key, ":warlock:")
				if moved == "all" || moved == "lock" && isLock || moved == "readers" && strings.HasSuffix(key, ":readers") {
					redistest.MoveKeys(t, from, to, key)
				}
			}
			held := map[string]*warlock.Lease{
				tag + "m" + moved: m.Lease(), tag + "rw" + moved: rw.RLease(), "slot:" + id: keyed.Lease(id),
			}
			<-time.After(3 * ttl / 2) // what is tested is that time
			for key, l := range held {
				if l.Context().Err() != nil {
					t.Errorf("the lease of %s: %v", key, context.Cause(l.Context()))
				} else if err := warlock.Extend(t.Context(), client, key, l.ID(), ttl); err != nil {
					t.Errorf("the lease of %s cannot be extended: %v", key, err)
				}
			}
			redistest.MoveSlot(t, from, to, tag, func() {})
			m.Unlock()
			rw.RUnlock()
			keyed.Unlock(id)
		})
	}
}

func TestKeyedOnACluster(t *testing.T) {
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	var processes []locktest.Process
	for range 3 {
		c := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{a.Addr, b.Addr}})
		t.Cleanup(func() { _ = c.Close() }) // nothing is under way
		processes = append(processes, locktest.Kinds["Keyed"](c, locktest.Long))
	}
	locktest.Hammer(t, processes, locktest.Load{IDs: 8, Readers: 2, Writers: 2, Visits: 10})
	locktest.OnlyFence(t, a)
	locktest.OnlyFence(t, b)
	for _, s := range []*redistest.Server{a, b} {
		if len(s.Keys()) == 0 {
			t.Error("a node had none of the locks")
		}
	}
}

// A client of a Cluster is closed while a master has failed. A wait for a lock of that master ends.
func TestClientOfAFailingClusterIsClosed(t *testing.T) {
	t.Parallel() // it mostly waits
	master, addrs, _ := replicatedCluster(t, 0)
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: addrs})
	locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.Long))
	master.Kill()
	done := locktest.Result(func() error {
		return warlock.NewMutex(client, locktest.Key, locktest.Long).LockContext(locktest.Within(t))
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
