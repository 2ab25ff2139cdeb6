package contract_test

import (
	"context"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests use a proxy that routes each script by its first key. systemtest runs twemproxy.

// A shardedServer is a proxy in front of three servers.
type shardedServer struct {
	redistest.Proxy
	servers []*redistest.Server
}

func startSharded(t *testing.T, s *redistest.Server) *shardedServer {
	p := &shardedServer{
		servers: []*redistest.Server{s, redistest.StartInBubble(t), redistest.StartInBubble(t)},
	}
	for _, s := range p.servers {
		p.Shards = append(p.Shards, s.Dial)
	}
	p.Route = func(key string) int { return int(crc32.ChecksumIEEE([]byte(key)) % 3) }
	return p
}

// idsOnEachServer returns n IDs of a Keyed with locktest.Prefix for each of the servers.
func (p *shardedServer) idsOnEachServer(n int) (ids []string) {
	found := make([]int, len(p.servers))
	for i := 0; len(ids) < n*len(p.servers); i++ {
		id := strconv.Itoa(i)
		if server := p.Route(locktest.Prefix + id); found[server] < n {
			found[server]++
			ids = append(ids, id)
		}
	}
	return ids
}

// loadEverywhere is a pipeline hook that gives all servers each script that is sent by its source.
func (p *shardedServer) loadEverywhere(
	ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook,
) error {
	for _, cmd := range cmds {
		if cmd.Name() == "eval" {
			for _, s := range p.servers {
				s.Do("SCRIPT", "LOAD", cmd.Args()[1])
			}
		}
	}
	return next(ctx, cmds)
}

// assertPlaced fails the test if a server has a lock that the proxy routes to another.
func (p *shardedServer) assertPlaced(t *testing.T) {
	t.Helper()
	for i, s := range p.servers {
		for _, key := range s.Keys() {
			if !isFence(key) && p.Route(key) != i {
				t.Fatalf("server %d has %s, which belongs on server %d", i, key, p.Route(key))
			}
		}
	}
}

// Promise: batching never moves a lock to another server.
func TestPromiseOneHolderBehindAProxy(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		p := startSharded(t, s)
		locktest.AssertBatchesExclude(t, p.Client(s), p.Client(s), 6,
			func(int) { time.Sleep(time.Millisecond) })
		for _, s := range p.servers {
			locktest.AssertOnlyFences(t, s)
		}
	})
}

// Batches renew and release every lock, although most are on another server than the first.
// Few of them take a second round trip for that.
func TestBatchesBehindAProxy(t *testing.T) {
	redistest.SkipUnlessAllCases(t)
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl, calls = 3 * time.Second, 40
		p := startSharded(t, s)
		// Any ID may come first in a batch, so the servers must be alike in their IDs and scripts.
		client, ids := p.Client(s), p.idsOnEachServer(10)
		client.AddHook(redistest.Hook{Pipeline: p.loadEverywhere})
		k, trips := warlock.NewKeyed(client, locktest.Prefix, ttl), locktest.CountTrips(client)
		for range 3 {
			err := k.DoAll(t.Context(), ids, func(context.Context) error {
				time.Sleep(3 * ttl)
				p.assertPlaced(t)
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		var total int64
		for range calls {
			time.Sleep(time.Millisecond)
			locked, unlocked := tripsOfLockAll(t, k, trips, ids)
			total += locked + unlocked
		}
		if limit := int64(2*calls + 2*calls/8); total > limit {
			t.Errorf("%d calls took %d round trips, want at most %d", 2*calls, total, limit)
		}
	})
}

// A merged script goes to the server of its first lock, which may never have loaded it.
func TestBatchesBehindAProxyLoadTheirScripts(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		p := startSharded(t, s)
		k, ids := warlock.NewKeyed(p.Client(s), locktest.Prefix, time.Minute), p.idsOnEachServer(2)
		for range 2 {
			for range 20 { // enough for a merged attempt, although most of its locks are skipped
				time.Sleep(time.Millisecond)
				mustMatch(t, k.DoAll(deadlineIn(t, time.Second), ids, noWork), nil)
			}
			for _, s := range p.servers {
				locktest.AssertOnlyFences(t, s)
				s.Do("SCRIPT", "FLUSH")
			}
		}
	})
}

// The proxy changes no result in the plain-use matrix. It has no pub/sub, so waiters poll and
// log that, and no lock is retained.
func TestPlainUseBehindAProxy(t *testing.T) {
	want := plainMatrix(t)
	// The proxy reports the outage at once, whereas go-redis dials several times.
	want["three goroutines at once, WithRetry, server away"] = "3 away !"
	for _, call := range plainCalls {
		for _, state := range plainStates {
			name := "three goroutines at once, " + call.name + ", " + state.name
			if state.name == "retained elsewhere" {
				continue
			}
			t.Run(name, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					c := &plainCell{s: s, kind: "Keyed", id: locktest.ID}
					c.variant = shardedVariant(t, c)
					if strings.Contains(call.name, "All") {
						c.variant.warm = func(k *warlock.Keyed) { // so that the next batch is merged
							lockAllOf(t, k, []string{"a"})()
							lockAllOf(t, k, []string{"b"})()
						}
					}
					got := c.fill(t, call, state, 1, 3)
					if strings.TrimSuffix(got, " !") != strings.TrimSuffix(want[name], " !") {
						t.Errorf("got %q, want %q as in testdata/plain.txt\n%s", got, want[name], &c.log)
					}
				})
			})
		}
	}
}

// shardedVariant routes the cell's key to its server, and all other keys to a second one.
func shardedVariant(t *testing.T, c *plainCell) plainVariant {
	second := redistest.StartInBubble(t)
	return plainVariant{client: func(plain *redis.Client) redis.UniversalClient {
		p := &redistest.Proxy{Shards: []redistest.DialFunc{second.Dial, plain.Options().Dialer}}
		p.Route = func(key string) int {
			if key == c.key() {
				return 1
			}
			return 0
		}
		t.Cleanup(func() {
			if got := second.Get(c.key()); got != "" || second.Get("warlock:{"+c.key()+"}:fence") != "" {
				t.Error("the lock was taken on the wrong server")
			}
		})
		return p.Client(c.s)
	}}
}

// List fails behind a proxy that has no SCAN.
func TestListBehindAProxy(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		_, err := listKeys(t, startSharded(t, s).Client(s))
		locktest.Contains(t, fmt.Sprint(err), "unsupported command")
	})
}
