package systemtest

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests run the script for a planned failover in operations.md. The Sentinels have their
// default timeouts, so they take several seconds to demote an old master themselves.

// masterName is the name that the script uses.
const masterName = "mymaster"

// The script waits for the replicas for some number of tries. Only a test in which they cannot
// catch up may keep the page's limit, which a slow machine would reach.
const pageTries, unlimitedTries = "-le 20 ", "-le 1000000 "

// startFailoverScript runs the script against sentinel.
func startFailoverScript(t *testing.T, sentinel *redistest.Server, tries string) *child.Process {
	t.Helper()
	redistest.Require(t, "redis-cli")
	page, err := os.ReadFile("../../docs/operations.md")
	must(t, err)
	match := regexp.MustCompile("(?s)### A planned failover\n.*?```sh\n(.*?)```").FindSubmatch(page)
	if match == nil {
		t.Fatal("operations.md has no script for a planned failover")
	}
	const address, pause = "-h sentinel1 -p 26379", "PAUSE 30000 "
	for _, part := range []string{address, pause, pageTries} {
		if !strings.Contains(string(match[1]), part) {
			t.Fatalf("the script lacks %q", part)
		}
	}
	host, port, _ := net.SplitHostPort(sentinel.Addr)
	script := strings.NewReplacer(
		address, "-h "+host+" -p "+port+" --user default --pass any", // prints a warning
		pause, "PAUSE 600000 ", // outlasts the test on any machine
		pageTries, tries,
	).Replace(string(match[1]))
	return child.Start(t, exec.Command("sh", "-c", script))
}

// startSentinels starts three Sentinels for master, and waits until they know each other and
// could promote any of its replicas.
func startSentinels(t *testing.T, master *redistest.Server, replicas int) []*redistest.Server {
	var all []*redistest.Server
	for range 3 {
		all = append(all, master.StartSentinel(masterName))
	}
	for _, s := range all {
		admin := redis.NewSentinelClient(&redis.Options{Addr: s.Addr})
		defer admin.Close()
		redistest.Eventually(t, func() bool {
			ready := slices.DeleteFunc(admin.Replicas(t.Context(), masterName).Val(),
				func(r map[string]string) bool {
					return r["flags"] != "slave" || r["master-link-status"] != "ok"
				})
			peers := admin.Sentinels(t.Context(), masterName).Val()
			return len(ready) == replicas && len(peers) == len(all)-1
		}, "a Sentinel knows the replicas and its peers")
	}
	return all
}

// The new master has every lock that was granted during the failover, so none can be granted twice.
func TestPromiseAPlannedFailoverKeepsLocks(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string][]warlock.Option{
		"default":      nil,
		"WithReplicas": {warlock.WithReplicas(1)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testPlannedFailover(t, opts)
		})
	}
}

func testPlannedFailover(t *testing.T, opts []warlock.Option) {
	old, replicas := redistest.StartReplicated(t, 2)
	for _, s := range replicas {
		s.Do("CONFIG", "SET", "repl-diskless-sync-delay", 0) // as for old, and as the page asks
	}
	sentinels := startSentinels(t, old, len(replicas))
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: masterName, SentinelAddrs: []string{sentinels[1].Addr}, // hears of it late
	})
	defer client.Close()
	holder := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, opts...)
	holder.Lock() // retries if the replicas are slow

	failOver := func() { startFailoverScript(t, sentinels[0], unlimitedTries).WantExit(0) }
	leases := underLoad(t, failOver, client, opts...)

	if role := old.Info("role"); role != "slave" {
		t.Fatalf("the old master is still a %s", role)
	}
	next := slices.IndexFunc(replicas, func(s *redistest.Server) bool {
		return s.Info("role") == "master"
	})
	if next < 0 {
		t.Fatal("there is no master")
	}
	wantLeases(t, replicas[next], leases)
	locktest.Unlock(t, holder)
	if id := replicas[next].Get(locktest.Key); id != "" {
		t.Errorf("the release was lost: the new master has %s", id)
	}
	// The old master takes part in replication again, so its pause has ended.
	replicas[next].AwaitReplicas(len(replicas))
}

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

// wantFailure waits for script to fail with message.
func wantFailure(script *child.Process, message string) {
	script.WantExit(1)
	script.Await(message)
}

func TestPlannedFailoverWithoutAReplicaEndsThePause(t *testing.T) {
	t.Parallel()
	master := redistest.Start(t)
	wantFailure(startFailoverScript(t, master.StartSentinel(masterName), pageTries), "NOGOODSLAVE")
	locktest.LockOnce(t, locktest.NewMutex(master, locktest.LongTTL))
}

func TestPlannedFailoverGivesUpOnALaggingReplica(t *testing.T) {
	t.Parallel()
	master, replicas := redistest.StartReplicated(t, 2, "--repl-timeout", "3600")
	sentinels := startSentinels(t, master, len(replicas))
	replicas[1].Pause()
	m := locktest.NewMutex(master, locktest.LongTTL)
	locktest.Lock(t, m) // the replica misses this
	wantFailure(startFailoverScript(t, sentinels[0], pageTries), "a replica is behind")
	locktest.Unlock(t, m)
}

// Ending the pause would turn the other failover into a bare one.
func TestPlannedFailoverJoinsAnother(t *testing.T) {
	t.Parallel()
	master, replicas := redistest.StartReplicated(t, 1)
	replicas[0].Do("ACL", "SETUSER", "default", "-slaveof", "-replicaof") // stalls its promotion
	sentinel := startSentinels(t, master, len(replicas))[0]
	admin := sentinel.Client()
	redistest.Eventually(t, func() bool {
		return admin.Do(t.Context(), "SENTINEL", "FAILOVER", masterName).Err() == nil
	}, "another failover begins")
	script := startFailoverScript(t, sentinel, unlimitedTries)
	script.Await("INPROG")

	writer := master.Client(func(o *redis.Options) { o.ClientName = "writer" })
	written := locktest.Go(func() error { return writer.Set(t.Context(), "data", 1, 0).Err() })
	blocked := regexp.MustCompile(`name=writer .* flags=b .* cmd=set`)
	redistest.Eventually(t, func() bool {
		return blocked.MatchString(master.Admin.ClientList(t.Context()).Val())
	}, "a write is blocked")

	replicas[0].Do("ACL", "SETUSER", "default", "+replicaof")
	replicas[0].Do("REPLICAOF", "NO", "ONE")
	script.WantExit(0)
	if err := locktest.Wait(t, written, "the write ends"); !redis.IsReadOnlyError(err) {
		t.Errorf("the write to the old master returned %v, want READONLY", err)
	}
}
