package systemtest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests use clients that put a prefix in front of keys (redistest.Variants)
// with a server, a Sentinel and a Cluster. Leases have a fake clock and a long ttl,
// so nothing depends on the machine's speed.

// A deployment is some servers, and how a program connects to them.
type deployment struct {
	masters []*redistest.Server
	connect func() redis.UniversalClient
}

func (d deployment) client(t *testing.T) redis.UniversalClient {
	client := d.connect()
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// keys returns the keys of all masters.
func (d deployment) keys() (all []string) {
	for _, s := range d.masters {
		all = append(all, s.Keys()...)
	}
	return all
}

func oneServer(t *testing.T) deployment {
	s := redistest.Start(t)
	return deployment{[]*redistest.Server{s}, func() redis.UniversalClient { return s.Client() }}
}

func behindSentinel(t *testing.T) deployment {
	s := redistest.Start(t)
	addrs := []string{s.StartSentinel("locks").Addr}
	return deployment{[]*redistest.Server{s}, func() redis.UniversalClient {
		return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "locks", SentinelAddrs: addrs})
	}}
}

// twoMasters returns a Cluster that never takes a frozen node for a failed one, and
// whose clients wait for it for ever.
func twoMasters(t *testing.T) deployment {
	a := redistest.StartNode(t, "--cluster-node-timeout", "3600000")
	b := redistest.StartNode(t, "--cluster-node-timeout", "3600000")
	redistest.Cluster(t, a, b)
	return deployment{[]*redistest.Server{a, b}, func() redis.UniversalClient {
		addrs := []string{a.Addr, b.Addr}
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: addrs, ReadTimeout: time.Hour})
	}}
}

func TestEveryCallWithAPrefix(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name        string
		start       func(*testing.T) deployment
		prefix, key string // key is a format
	}{
		{"Client", oneServer, "app[1]:", "%s:%d"},
		{"Sentinel", behindSentinel, "app:", "%s:{%d}"},
		{"Cluster, tag in the key", twoMasters, "app:", "%s:{%d}"},
		{"Cluster, tag in the prefix", twoMasters, "{app}:", "%s:%d"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel() // a cluster takes two seconds to come up
			d := c.start(t)
			for name, variant := range redistest.Variants {
				t.Run(name, func(t *testing.T) {
					for _, s := range d.masters {
						s.Do("FLUSHALL")
					}
					one, other := variant(d.client(t), c.prefix), variant(d.client(t), c.prefix)
					keyedWithAPrefix(t, one, other, c.key)
					othersWithAPrefix(t, one, other, c.key)
					for _, key := range d.keys() {
						if !strings.HasPrefix(key, c.prefix) || strings.Count(key, c.prefix) != 1 {
							t.Fatalf("a server has the key %q", key)
						}
					}
				})
			}
		})
	}
}

func keysOf(format, name string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprintf(format, name, i))
	}
	return keys
}

// atOnce calls f with each key concurrently, so that requests go in batches.
func atOnce(t *testing.T, what string, keys []string, f func(key string) error) {
	t.Helper()
	var all sync.WaitGroup
	for _, key := range keys {
		all.Go(func() {
			if err := f(key); err != nil {
				t.Errorf("%s of %s: %v", what, key, err)
			}
		})
	}
	if all.Wait(); t.Failed() {
		t.FailNow()
	}
}

// refused returns an error unless a try has found the lock busy.
func refused(got bool, err error) error {
	if got {
		return errors.New("it has two holders")
	}
	return err
}

// renewed advances clock to the next renewal, and waits until it has prolonged all leases.
func renewed(t *testing.T, clock *clockwork.FakeClock, leases ...*warlock.Lease) {
	t.Helper()
	granted := clock.Now()
	clock.Advance(locktest.Long / 2)
	for _, l := range leases {
		redistest.Eventually(t, func() bool {
			if l.Context().Err() != nil {
				t.Fatal(context.Cause(l.Context()))
			}
			return l.Deadline().After(granted.Add(locktest.Long))
		}, "the lease is renewed")
	}
}

// keyedWithAPrefix takes a Keyed through batches, renewals, List and hand-offs.
func keyedWithAPrefix(t *testing.T, one, other redis.UniversalClient, format string) {
	ctx, clock, keys := locktest.Within(t), clockwork.NewFakeClock(), keysOf(format, "id", 60)
	first := warlock.NewKeyed(one, "k:", locktest.Long, warlock.WithClock(clock))
	second := warlock.NewKeyed(other, "k:", locktest.Long)
	unlock, err := first.LockAll(ctx, keys[:20]...)
	if err != nil {
		t.Fatal(err)
	}
	atOnce(t, "lock", keys[20:], func(id string) error { return first.LockContext(ctx, id) })
	var leases []*warlock.Lease
	for _, id := range keys {
		leases = append(leases, first.Lease(id))
	}
	renewed(t, clock, leases...)
	atOnce(t, "try", keys, func(id string) error { return refused(second.TryLockContext(ctx, id)) })
	want := slices.Sorted(slices.Values(keysOf(format, "k:id", 60)))
	for _, pattern := range []string{"*", "k:id:*"} {
		if got := listed(t, other, pattern); !slices.Equal(got, want) {
			t.Errorf("List(%q) has %d of 60 locks: %q", pattern, len(got), got)
		}
	}
	waited := locktest.Result(func() error {
		return second.DoAll(ctx, keys, func(context.Context) error { return nil })
	})
	unlock()
	atOnce(t, "unlock", keys[20:], func(id string) error { return first.UnlockContext(ctx, id) })
	if err := locktest.Wait(t, waited, "the other process has had the locks"); err != nil {
		t.Fatal(err)
	}
}

func listed(t *testing.T, client redis.UniversalClient, pattern string) (keys []string) {
	t.Helper()
	for status, err := range warlock.List(t.Context(), client, pattern) {
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, status.Key)
	}
	slices.Sort(keys)
	return keys
}

// othersWithAPrefix holds a lock of each other kind, and uses the calls that take an ID.
func othersWithAPrefix(t *testing.T, one, other redis.UniversalClient, format string) {
	ctx, clock, keys := locktest.Within(t), clockwork.NewFakeClock(), keysOf(format, "lock", 5)
	fake := warlock.WithClock(clock)
	kept := warlock.NewMutex(one, keys[0], locktest.Long, warlock.WithMinHold(locktest.Long))
	retained := warlock.NewMutex(one, keys[1], locktest.Long, warlock.WithRetention(time.Minute))
	m := warlock.NewMutex(one, keys[2], locktest.Long, fake)
	rw := warlock.NewRWMutex(one, keys[3], locktest.Long, fake)
	sem := warlock.NewSemaphore(one, keys[4], 1, locktest.Long, fake)
	locktest.LockOnce(t, kept)
	locktest.Lock(t, retained)
	err := sem.Do(ctx, func(held context.Context) error {
		renewed(t, clock, locktest.Lock(t, m), locktest.RLock(t, rw), warlock.LeaseFrom(held))
		atOnce(t, "try", keys, func(key string) error {
			return refused(warlock.NewMutex(other, key, locktest.Long).TryLockContext(ctx))
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	locktest.RUnlock(t, rw)
	locktest.Unlock(t, retained)
	id := m.Lease().ID()
	if s, err := warlock.Inspect(ctx, other, keys[2]); len(s.Holders) != 1 || s.Holders[0].ID != id {
		t.Errorf("Inspect: %+v, %v", s, err)
	}
	err = warlock.Extend(ctx, other, keys[2], id, 2*locktest.Long)
	if err = errors.Join(err, warlock.Release(ctx, other, keys[2], id)); err != nil {
		t.Fatal(err)
	}
	for _, key := range keys[1:] {
		locktest.LockOnce(t, warlock.NewMutex(other, key, locktest.Long))
	}
	if err := m.UnlockContext(ctx); !errors.Is(err, warlock.ErrLeaseLost) {
		t.Errorf("unlock after Release: %v", err)
	}
}

// While one master is frozen, with batches in flight, the locks of the other are
// taken, renewed and released. If one waited for the frozen master, it would do so
// for an hour.
func TestFrozenMasterDelaysNoOther(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	d := twoMasters(t)
	var well, frozen []string
	for _, id := range keysOf("%s{%d}", "", 120) {
		if d.masters[0].Do("CLUSTER", "KEYSLOT", id).(int64) < 8192 {
			well = append(well, id)
		} else {
			frozen = append(frozen, id)
		}
	}
	for _, name := range []string{"hook", "wrapped client with a hook"} {
		ctx, clock := locktest.Within(t), clockwork.NewFakeClock()
		client := redistest.Variants[name](d.client(t), "app:")
		k := warlock.NewKeyed(client, "k:", locktest.Long, warlock.WithClock(clock))
		lock := func(id string) error { return k.LockContext(ctx, id) }
		unlock := func(id string) error { return k.UnlockContext(ctx, id) }
		atOnce(t, "lock", slices.Concat(frozen, well[:20]), lock)
		d.masters[1].Pause()
		atOnce(t, "lock", well[20:], lock)
		var leases []*warlock.Lease
		for _, id := range well {
			leases = append(leases, k.Lease(id))
		}
		renewed(t, clock, leases...)
		atOnce(t, "unlock", well, unlock)
		d.masters[1].Resume()
		atOnce(t, "unlock", frozen, unlock)
	}
}

// What cannot work on a Cluster with a prefix fails at once, says why, and locks nothing.
func TestRefusalsOnAClusterWithAPrefix(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	d := twoMasters(t)
	for _, name := range []string{"hook", "hook that restores the keys", "hook without pipelines"} {
		client := redistest.Variants[name](d.client(t), "app:")
		for kind, process := range locktest.Kinds {
			untagged, _ := process(client, locktest.Long).Lock("42")
			durable, _ := process(client, locktest.Long, warlock.WithReplicas(1)).Lock("{42}")
			for says, f := range map[string]locktest.Face{"hash tag": untagged, "WithReplicas": durable} {
				err := f.LockContext(locktest.Within(t))
				if !strings.Contains(fmt.Sprint(err), says) || errors.Is(err, warlock.ErrUnavailable) {
					t.Errorf("%s, %s: %v, want a permanent error with %q", name, kind, err, says)
				}
			}
		}
		k := warlock.NewKeyed(client, "k:", locktest.Long, warlock.WithReplicas(1))
		_, err := k.LockAll(locktest.Within(t), keysOf("%s{%d}", "", 20)...)
		locktest.Contains(t, fmt.Sprint(err), "WithReplicas")
	}
	if keys := d.keys(); len(keys) > 0 {
		t.Errorf("the servers have %q", keys)
	}
}

// WithReplicas works with a hook on a client of one server, and with one on the
// nodes of a ClusterClient.
func TestReplicasWithAPrefix(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	s, _ := acknowledging(t)
	master, addrs, _ := replicatedCluster(t, 1)
	cluster := redis.NewClusterClient(&redis.ClusterOptions{Addrs: addrs})
	defer cluster.Close()
	cluster.OnNewNode(func(node *redis.Client) { redistest.Prefixed(node, "app:") })
	for s, client := range map[*redistest.Server]redis.UniversalClient{
		s: redistest.Prefixed(s.Client(), "app:"), master: cluster,
	} {
		ctx, clock, ids := locktest.Within(t), clockwork.NewFakeClock(), keysOf("%s{%d}", "", 20)
		k := warlock.NewKeyed(client, "k:", locktest.Long,
			warlock.WithReplicas(1), warlock.WithClock(clock))
		atOnce(t, "lock", ids, func(id string) error { return k.LockContext(ctx, id) })
		var leases []*warlock.Lease
		for _, id := range ids {
			leases = append(leases, k.Lease(id))
			if got := s.Get("app:k:" + id); got != k.Lease(id).ID() {
				t.Errorf("the key of %s holds %q", id, got)
			}
		}
		renewed(t, clock, leases...)
		atOnce(t, "unlock", ids, func(id string) error { return k.UnlockContext(ctx, id) })
	}
}
