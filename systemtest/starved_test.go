package systemtest

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests a program uses up the connections of its client, with goroutines
// that wait for work by BLPOP. Its locks get by nevertheless.

const connections = 3 // of a client, unless a test says otherwise

// starve uses up the connections of client to s until the test ends.
func starve(t *testing.T, s *redistest.Server, client redis.UniversalClient, conns int) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var consumers sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		s.Do("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes") // go-redis would wait for work to the end
		consumers.Wait()
	})
	for range 10 * conns {
		consumers.Go(func() {
			for ctx.Err() == nil {
				client.BLPop(ctx, time.Second, "{"+locktest.Key+"}:work")
			}
		})
	}
	redistest.Eventually(t, func() bool { return s.Info("blocked_clients") == strconv.Itoa(conns) },
		"the consumers have all connections")
}

// A wrapped client is one that a program has made a type of its own.
type wrapped struct{ *redis.Client }

// A limiter admits all commands.
type limiter struct{}

func (limiter) Allow() error       { return nil }
func (limiter) ReportResult(error) {}

// starvedClients has each kind of client, of a server that starts with the test.
var starvedClients = map[string]func(t *testing.T) (*redistest.Server, redis.UniversalClient){
	"Client": func(t *testing.T) (*redistest.Server, redis.UniversalClient) {
		s := redistest.Start(t)
		return s, s.Client(func(o *redis.Options) { o.PoolSize = connections })
	},
	"Client with few connections at all": func(t *testing.T) (*redistest.Server, redis.UniversalClient) {
		s := redistest.Start(t)
		return s, s.Client(func(o *redis.Options) { o.MaxActiveConns = connections })
	},
	"Client with a Limiter": func(t *testing.T) (*redistest.Server, redis.UniversalClient) {
		s := redistest.Start(t)
		return s, s.Client(func(o *redis.Options) { o.PoolSize, o.Limiter = connections, limiter{} })
	},
	"wrapped Client": func(t *testing.T) (*redistest.Server, redis.UniversalClient) {
		s := redistest.Start(t)
		return s, wrapped{s.Client(func(o *redis.Options) { o.PoolSize = connections })}
	},
	"ClusterClient": func(t *testing.T) (*redistest.Server, redis.UniversalClient) {
		s := redistest.StartNode(t)
		s.Do("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
		redistest.Eventually(t, func() bool { return redistest.ClusterOK(s) }, "the cluster is up")
		client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{s.Addr}, PoolSize: connections})
		t.Cleanup(func() { client.Close() })
		return s, client
	},
	"failover Client": func(t *testing.T) (*redistest.Server, redis.UniversalClient) {
		s := redistest.Start(t)
		client := redis.NewFailoverClient(&redis.FailoverOptions{
			MasterName: "work", SentinelAddrs: []string{s.StartSentinel("work").Addr}, PoolSize: connections,
		})
		t.Cleanup(func() { client.Close() })
		return s, client
	},
}

// Whatever kind of client has no connection left: leases are renewed and extended, a lock
// is free at once after its unlock, and the process gets it again.
func TestLocksOfAStarvedClient(t *testing.T) {
	for name, start := range starvedClients {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			s, client := start(t)
			var all []locktest.Face
			for name, kind := range locktest.Kinds {
				writes, _ := kind(client, starvedTTL).Lock(name)
				_, reads := kind(client, starvedTTL).Lock("read by " + name)
				if all = append(all, writes); reads.Exists() {
					all = append(all, reads)
				}
			}
			getBy(t, all, func() { starve(t, s, client, connections) })
		})
	}
}

// The same for locks that replicas must have, and for locks of a quorum.
func TestOtherLocksOfAStarvedClient(t *testing.T) {
	t.Parallel()
	t.Run("replicas", func(t *testing.T) {
		t.Parallel() // it mostly waits
		s, _ := acknowledging(t)
		client := s.Client(func(o *redis.Options) { o.PoolSize = connections })
		m := warlock.NewMutex(client, locktest.Key, starvedTTL, warlock.WithReplicas(1))
		getBy(t, []locktest.Face{locktest.WritesOf(m)}, func() { starve(t, s, client, connections) })
	})
	t.Run("quorum", func(t *testing.T) {
		t.Parallel() // it mostly waits
		var servers []*redistest.Server
		var clients []redis.UniversalClient
		for range 3 {
			s := redistest.Start(t)
			servers = append(servers, s)
			clients = append(clients, s.Client(func(o *redis.Options) { o.PoolSize = connections }))
		}
		m := warlock.NewQuorumMutex(clients, locktest.Key, starvedTTL, warlock.QuorumPersistent())
		getBy(t, []locktest.Face{locktest.WritesOf(m)}, func() {
			for i, s := range servers {
				starve(t, s, clients[i], connections)
			}
		})
	})
}

// Many locks that are renewed, and unlocked, at the same time need few connections.
func TestManyLocksOfAStarvedClient(t *testing.T) {
	s := redistest.Start(t)
	client := s.Client(func(o *redis.Options) { o.PoolSize = connections })
	var all []locktest.Face
	for i := range 300 {
		all = append(all, locktest.WritesOf(warlock.NewMutex(client, fmt.Sprint(i), starvedTTL)))
	}
	getBy(t, all, func() { starve(t, s, client, connections) })
}

const starvedTTL = 3 * time.Second

// getBy holds all for longer than their ttl after starve has used up the connections
// of their client. Then it unlocks them, and locks them again.
func getBy(t *testing.T, all []locktest.Face, starve func()) {
	t.Helper()
	together := func(do func(f locktest.Face) error) {
		t.Helper()
		var done sync.WaitGroup
		counted := locktest.Stopwatch(t)
		for _, f := range all {
			done.Go(func() {
				if err := do(f); err != nil {
					t.Error(err)
				}
			})
		}
		done.Wait()
		if took := counted(); took > starvedTTL/2 { // a client that waits for a connection takes 6 s
			t.Errorf("it took %v", took)
		}
	}
	lock := func(f locktest.Face) error { return f.LockContext(locktest.Within(t)) }
	together(lock)
	starve()
	for end := time.Now().Add(3 * starvedTTL / 2); time.Now().Before(end); <-time.After(10 * time.Millisecond) {
		for _, f := range all {
			if ctx := f.Lease().Context(); ctx.Err() != nil {
				t.Fatal(context.Cause(ctx))
			}
		}
	}
	together(func(f locktest.Face) error { return f.Lease().Extend(locktest.Within(t), 2*starvedTTL) })
	unlock := func(f locktest.Face) error { return f.UnlockContext(locktest.Within(t)) }
	together(unlock)
	together(lock)
	together(unlock)
}
