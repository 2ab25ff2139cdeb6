package contract_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests use a real single-node cluster, or a ClusterClient with a fixed
// slot map. systemtest covers multi-node clusters.

// clusterClientOf returns a ClusterClient whose connections all lead to s.
func clusterClientOf(
	t *testing.T, s *redistest.Server, change ...func(*redis.ClusterOptions),
) *redis.ClusterClient {
	opts := &redis.ClusterOptions{Addrs: []string{s.Addr}, Dialer: s.Dial, PoolSize: 1000}
	off := &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	opts.MaintNotificationsConfig = off // as in s.Client
	for _, c := range change {
		c(opts)
	}
	client := redis.NewClusterClient(opts)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// splitClient returns a client with two masters, both backed by s. The lower half of
// the slots, including key "b", goes through lower. Key "a" is in the upper half.
func splitClient(t *testing.T, s *redistest.Server, lower *redistest.Link) *redis.ClusterClient {
	return clusterClientOf(t, s, func(o *redis.ClusterOptions) {
		o.ClusterSlots = func(context.Context) ([]redis.ClusterSlot, error) {
			return []redis.ClusterSlot{
				{Start: 0, End: 8191, Nodes: []redis.ClusterNode{{Addr: "frozen"}}},
				{Start: 8192, End: 16383, Nodes: []redis.ClusterNode{{Addr: "healthy"}}},
			}, nil
		}
		o.NewClient = func(o *redis.Options) *redis.Client {
			if o.Addr == "frozen" {
				return lower.Client(s)
			}
			return s.Client()
		}
	})
}

// halfFrozen returns a splitClient whose master for key "b" is not responding.
func halfFrozen(t *testing.T, s *redistest.Server) *redis.ClusterClient {
	frozen := new(redistest.Link)
	frozen.InjectFaults(func(int) redistest.Fault { return redistest.Dropped })
	return splitClient(t, s, frozen)
}

// Every script touches a single slot; a cluster would reject it otherwise.
func TestPromiseOneSlotOnACluster(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		s.ServeAllSlots()
		ctx, client := t.Context(), clusterClientOf(t, s)
		for _, key := range []string{"a", "{a}", "x{a}y", "}{a}", "a{b", "a}b", "{}{a}"} {
			m := warlock.NewMutex(client, key, locktest.LongTTL)
			lease := locktest.Lock(t, m)
			err := errors.Join(
				lease.Extend(ctx, 2*locktest.LongTTL),
				warlock.Extend(ctx, client, key, lease.ID(), 3*locktest.LongTTL),
				m.UnlockContext(ctx),
				warlock.Release(ctx, client, key, locktest.Lock(t, m).ID()),
			)
			if err != nil {
				t.Errorf("%q: %v", key, err)
			}
		}
		passEachID(t, s, client, clusterClientOf(t, s))
	}, redistest.NodeArgs...)
}

func taggedIDs(tag string, n int) (ids []string) {
	for i := range n {
		ids = append(ids, fmt.Sprintf("{%s}%d", tag, i))
	}
	return ids
}

// callAtOnce calls f for all ids concurrently, so that the requests are
// batched. Every call must succeed without virtual time passing.
func callAtOnce(t *testing.T, ids []string, f func(context.Context, string) error) {
	t.Helper()
	var results []<-chan error
	for _, id := range ids {
		results = append(results, locktest.Go(func() error { return f(t.Context(), id) }))
	}
	for i, result := range results {
		mustMatch(t, locktest.Wait(t, result, "the call for "+ids[i]+" returns"), nil)
	}
}

// A client forgets its idle masters when it meets a new one, which may happen within one call.
func TestLockAllOnAnIdleMasterAndANewOne(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := warlock.NewKeyed(splitClient(t, s, new(redistest.Link)), "k:", locktest.LongTTL)
		mustMatch(t, k.Do(t.Context(), "{a}", noWork), nil)
		time.Sleep(time.Minute)
		ids := append(taggedIDs("a", 20), "{b}")
		mustMatch(t, k.DoAll(deadlineIn(t, time.Second), ids, noWork), nil)
	})
}

// Keys with different tags do not merge, so their renewals need pipelines. Those have only the
// main pool here.
func TestLeasesOnASlowClusterWithoutAPoolForPipelines(t *testing.T) {
	redistest.SkipUnlessAllCases(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(5 * time.Millisecond)
		node := s.Client(func(o *redis.Options) { o.PoolSize, o.PipelinePoolSize = 10, -1 })
		lock := lockWith("Keyed", clusterClientOf(t, s, func(o *redis.ClusterOptions) {
			o.ClusterSlots = func(context.Context) ([]redis.ClusterSlot, error) {
				return []redis.ClusterSlot{{End: 16383, Nodes: []redis.ClusterNode{{Addr: "a"}}}}, nil
			}
			o.NewClient = func(*redis.Options) *redis.Client { return node }
		}))
		defer lock.hold(t, 200)()
		redistest.FillPools(t, node, 10, 0)
		s.Link.SetNeighbor(func() time.Duration { return 100 * time.Millisecond })
		defer s.Link.SetNeighbor(nil)
		callEvery(20*time.Millisecond, 3*staleTTL/2, func(id string) {
			mustMatch(t, lock(deadlineIn(t, 5*time.Second), id, noWork), nil)
		})
	})
}

// With a prefix hook on a cluster, untagged keys and WithReplicas fail at once.
func TestUnsupportedOnClusterWithPrefix(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		s.ServeAllSlots()
		s.Link.SetReplicas(1)
		for _, name := range []string{"hook", "hook that restores the keys", "hook without pipelines"} {
			client := redistest.Variants[name](clusterClientOf(t, s), app)
			for wantText, m := range map[string]*warlock.Mutex{
				"hash tag":     warlock.NewMutex(client, "42", time.Minute),
				"WithReplicas": warlock.NewMutex(client, "{42}", time.Minute, warlock.WithReplicas(1)),
			} {
				err := returnsAfter(t.Context(), t, 0, m.LockContext)
				mustNotMatch(t, err, warlock.ErrUnavailable)
				locktest.Contains(t, err.Error(), wantText)
			}
		}
		wantNoKeys(t, s)
	}, redistest.NodeArgs...)
}

// WithReplicas works with a prefix hook on a Client or on a ClusterClient's nodes.
func TestReplicasWithAPrefix(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		s.ServeAllSlots()
		s.Link.SetReplicas(1)
		cluster := clusterClientOf(t, s)
		cluster.OnNewNode(func(node *redis.Client) { redistest.Prefixed(node, app) })
		ids := slices.Concat(taggedIDs("a", 10), taggedIDs("b", 10))
		for _, client := range []redis.UniversalClient{redistest.Prefixed(s.Client(), app), cluster} {
			k := warlock.NewKeyed(client, "k:", time.Second, warlock.WithReplicas(1))
			callAtOnce(t, ids, k.LockContext)
			time.Sleep(2 * time.Second)
			for _, id := range ids {
				if got := s.Get(app + "k:" + id); got != k.Lease(id).ID() {
					t.Errorf("the key of %s holds %q", id, got)
				}
			}
			callAtOnce(t, ids, k.UnlockContext)
		}
	}, redistest.NodeArgs...)
}

// While one master is frozen with renewals in flight, locks on the other master
// are acquired, renewed and released without delay.
func TestFrozenMasterDoesNotDelayOtherLocks(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 3 * time.Second
		lower, healthy, frozen := new(redistest.Link), taggedIDs("a", 30), taggedIDs("b", 30)
		k := warlock.NewKeyed(wrap(redistest.Prefixed(splitClient(t, s, lower), app)), "k:", ttl)
		callAtOnce(t, slices.Concat(frozen, healthy[:10]), k.LockContext)
		lower.Freeze()
		time.Sleep(ttl / 2)
		callAtOnce(t, healthy[10:], k.LockContext)
		time.Sleep(ttl / 3)
		s.WaitIdle()
		for _, id := range healthy {
			if left := s.TTL(app + "k:" + id); left < ttl*2/3 {
				t.Fatalf("%s has %v left: its renewal is late", id, left)
			}
		}
		callAtOnce(t, healthy, k.UnlockContext)
		lower.Thaw()
		callAtOnce(t, frozen, k.UnlockContext)
	})
}

// Cleanup for many abandoned waits is stuck on a master that is not responding.
// A wait abandoned on the other master still leaves the queue at once.
func TestFrozenMasterDoesNotDelayOtherCleanup(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := halfFrozen(t, s)
		waits := func(key string, within time.Duration) {
			if callWithin(within, warlock.NewMutex(client, key, time.Minute).LockContext) == nil {
				t.Errorf("%s was locked", key)
			}
		}
		s.Do("SET", "a", "another program's", "PX", time.Hour.Milliseconds())
		var group sync.WaitGroup
		for i := range 100 {
			group.Go(func() { waits(fmt.Sprintf("{b}%d", i), 100*time.Millisecond) })
		}
		group.Wait()
		time.Sleep(5 * time.Second) // the requests time out and the releases begin
		waits("a", time.Second)
		if n := s.Do("ZCARD", "warlock:{a}:queue"); n != int64(0) {
			t.Errorf("%d waiters in the Redis queue, want none", n)
		}
	})
}
