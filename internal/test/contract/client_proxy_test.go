package contract_test

import (
	"context"
	"fmt"
	"hash/crc32"
	"testing"
	"time"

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
// That server may never have loaded the merged script.
func TestBatchesBehindAProxy(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 3 * time.Second
		p := startSharded(t, s)
		k, ids := warlock.NewKeyed(p.Client(s), locktest.Prefix, ttl), numberedIDs(6)
		for range 2 {
			for range 20 { // enough for a merged attempt, although most of its locks are skipped
				time.Sleep(time.Millisecond)
				mustMatch(t, k.DoAll(deadlineIn(t, time.Second), ids, noWork), nil)
			}
			mustMatch(t, k.DoAll(t.Context(), ids, func(context.Context) error {
				time.Sleep(2 * ttl)
				p.assertPlaced(t)
				return nil
			}), nil)
			for _, s := range p.servers {
				locktest.AssertOnlyFences(t, s)
				s.Do("SCRIPT", "FLUSH")
			}
		}
	})
}

// List fails behind a proxy that has no SCAN.
func TestListBehindAProxy(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		err := listError(t, startSharded(t, s).Client(s))
		locktest.Contains(t, fmt.Sprint(err), "unsupported command")
	})
}
