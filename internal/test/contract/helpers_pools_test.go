package contract_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// takeConnection checks a connection out of client's pool until release is called.
func takeConnection(t *testing.T, client *redis.Client) (release func()) {
	t.Helper()
	conn := client.Conn()
	if err := conn.Ping(t.Context()).Err(); err != nil {
		t.Fatal(err)
	}
	return func() { _ = conn.Close() }
}

const (
	staleTTL  = 10 * time.Second
	stalePool = 100 // idle connections in each of a client's two pools
)

// A staleLock is a lock that is held.
type staleLock struct {
	ctx     context.Context
	release func(context.Context) error
}

// A staleKind takes n locks. Only a quorum uses more than the first client.
type staleKind func(t *testing.T, clients []redis.UniversalClient, n int) []staleLock

var staleKinds = map[string]staleKind{
	"Mutex":        holdEach(locktest.Kinds["Mutex"], 0),
	"RWMutex":      holdEach(locktest.Kinds["RWMutex"], 1),
	"Keyed":        holdEach(locktest.Kinds["Keyed"], 0),
	"Keyed reads":  holdEach(locktest.Kinds["Keyed"], 1),
	"Acquire":      acquireEach(),
	"WithLimit":    acquireEach(warlock.WithLimit(2)),
	"WithReplicas": acquireEach(warlock.WithReplicas(1)),
	"wrapper": func(t *testing.T, clients []redis.UniversalClient, n int) []staleLock {
		return acquireEach()(t, []redis.UniversalClient{new(wrap(clients[0]))}, n)
	},
	"quorum Mutex": func(t *testing.T, clients []redis.UniversalClient, n int) (all []staleLock) {
		for i := range n {
			m := warlock.NewQuorumMutex(clients, fmt.Sprint(locktest.Prefix, i), staleTTL,
				warlock.QuorumPersistent(), silently)
			all = append(all, staleLock{locktest.Lock(t, m).Context(), m.UnlockContext})
		}
		return all
	},
	"quorum Keyed": func(t *testing.T, clients []redis.UniversalClient, n int) (all []staleLock) {
		k := warlock.NewQuorumKeyed(clients, locktest.Prefix, staleTTL,
			warlock.QuorumPersistent(), silently)
		for i := range n {
			f := locktest.KeyedWriteLocker(k, fmt.Sprint(i))
			all = append(all, staleLock{locktest.MustLock(t, f).Context(), f.UnlockContext})
		}
		return all
	},
}

// holdEach locks the write side (0) or the read side (1) of n IDs.
func holdEach(kind locktest.Kind, side int) staleKind {
	return func(t *testing.T, clients []redis.UniversalClient, n int) (all []staleLock) {
		p := kind(clients[0], staleTTL, silently)
		for i := range n {
			writes, reads := p.Lock(fmt.Sprint(i))
			f := []locktest.Locker{writes, reads}[side]
			all = append(all, staleLock{locktest.MustLock(t, f).Context(), f.UnlockContext})
		}
		return all
	}
}

func acquireEach(opts ...warlock.Option) staleKind {
	return func(t *testing.T, clients []redis.UniversalClient, n int) (all []staleLock) {
		for i := range n {
			l, err := warlock.Acquire(t.Context(), clients[0], fmt.Sprint(locktest.Prefix, i),
				staleTTL, append(opts, silently)...)
			mustMatch(t, err, nil)
			all = append(all, staleLock{l.Context(), l.Release})
		}
		return all
	}
}

// manyConnections makes room for stalePool connections. Their default buffers, of up to 256 kB
// each, would take most of a test's time.
func manyConnections(o *redis.Options) {
	o.PipelinePoolSize = stalePool
	o.ReadBufferSize, o.WriteBufferSize = 1024, 8192
	o.PipelineReadBufferSize, o.PipelineWriteBufferSize = 1024, 8192
}

// fillPools leaves n idle connections in both pools of client. Replies must take time.
func fillPools(t *testing.T, client redis.UniversalClient, n uint32) {
	var group sync.WaitGroup
	for range n {
		group.Go(func() { client.Ping(t.Context()) })
		group.Go(func() {
			pipe := client.Pipeline()
			pipe.Ping(t.Context())
			_, _ = pipe.Exec(t.Context()) // the pool is checked below
		})
	}
	group.Wait()
	if s := client.PoolStats(); s.IdleConns != n || s.PipelineStats.IdleConns != n {
		t.Fatalf("the pools have %d and %d idle connections", s.IdleConns, s.PipelineStats.IdleConns)
	}
}

// staleServers returns s, and two more servers if the kind of lock is a quorum's, with a client for
// each. They are 10 ms away.
func staleServers(
	t *testing.T, s *redistest.Server, kind string, options ...func(*redis.Options),
) (servers []*redistest.Server, clients []redis.UniversalClient) {
	servers = []*redistest.Server{s}
	for len(servers) < 3 && strings.HasPrefix(kind, "quorum") {
		servers = append(servers, redistest.StartInBubble(t))
	}
	for _, s := range servers {
		s.Link.SetReplicas(1)
		s.Link.SetDelay(5 * time.Millisecond)
		clients = append(clients, s.Client(options...))
	}
	return servers, clients
}

// takeConnections checks n connections out of client's main pool, until release is called.
func takeConnections(t *testing.T, client *redis.Client, n int) (release func()) {
	var releases []func()
	for range n {
		releases = append(releases, takeConnection(t, client))
	}
	return func() {
		for _, release := range releases {
			release()
		}
	}
}

// silenceAndAdd silences client's connections, and adds n to its main pool that work. Commands
// get the silent ones first, unless healthyFirst is set.
func silenceAndAdd(
	t *testing.T, s *redistest.Server, client *redis.Client, n int, healthyFirst bool,
) {
	silent := takeConnections(t, client, int(client.PoolStats().IdleConns))
	s.Link.Silence()
	healthy := takeConnections(t, client, n)
	if healthyFirst { // the pool is a stack
		silent, healthy = healthy, silent
	}
	healthy()
	silent()
}
