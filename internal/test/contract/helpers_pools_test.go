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

const (
	staleTTL  = 10 * time.Second
	stalePool = 100 // idle connections in each of a client's two pools
)

// oneConnection limits a client to one pooled connection and disables the pipeline pool.
func oneConnection(poolTimeout time.Duration) func(*redis.Options) {
	return func(o *redis.Options) {
		o.PoolSize, o.PipelinePoolSize, o.PoolTimeout = 1, -1, poolTimeout
	}
}

// manyConnections makes room for stalePool connections. Their default buffers, of up to 256 kB
// each, would take most of a test's time.
func manyConnections(o *redis.Options) {
	o.PipelinePoolSize = stalePool
	o.ReadBufferSize, o.WriteBufferSize = 1024, 8192
	o.PipelineReadBufferSize, o.PipelineWriteBufferSize = 1024, 8192
}

// takeConnection checks a connection out of client's pool until release is called.
func takeConnection(t *testing.T, client *redis.Client) (release func()) {
	t.Helper()
	conn := client.Conn()
	if err := conn.Ping(t.Context()).Err(); err != nil {
		t.Fatal(err)
	}
	return func() { _ = conn.Close() }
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

// idleClient returns a client with go-redis's defaults for one CPU, whose pools are full. Redis is
// 10 ms away.
func idleClient(t *testing.T, s *redistest.Server) *redis.Client {
	const size = redis.DefaultPipelinePoolSize
	s.Link.SetDelay(5 * time.Millisecond)
	s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
	client := s.Client(func(o *redis.Options) { o.PoolSize = size })
	redistest.FillPools(t, client, size, size)
	return client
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

// A lockByID runs fn under the lock with the given ID.
type lockByID func(ctx context.Context, id string, fn contextCall) error

// A lockWay returns the lockByID of a process. Only a quorum uses more than the first client.
type lockWay func(clients []redis.UniversalClient, ttl time.Duration, log warlock.Option) lockByID

// lockWays has a way to lock for each path that requests take to Redis.
var lockWays = map[string]lockWay{
	"Mutex": func(c []redis.UniversalClient, ttl time.Duration, log warlock.Option) lockByID {
		return func(ctx context.Context, id string, fn contextCall) error {
			return warlock.NewMutex(c[0], locktest.Prefix+id, ttl, log).Do(ctx, fn)
		}
	},
	"TryDo": func(c []redis.UniversalClient, ttl time.Duration, log warlock.Option) lockByID {
		return func(ctx context.Context, id string, fn contextCall) error {
			ran, err := warlock.TryDo(ctx, c[0], locktest.Prefix+id, ttl, fn, log)
			if !ran && err == nil {
				return warlock.ErrNotAcquired
			}
			return err
		}
	},
	"Keyed": func(c []redis.UniversalClient, ttl time.Duration, log warlock.Option) lockByID {
		return warlock.NewKeyed(c[0], locktest.Prefix, ttl, log).Do
	},
	"DoAll": func(c []redis.UniversalClient, ttl time.Duration, log warlock.Option) lockByID {
		k := warlock.NewKeyed(c[0], locktest.Prefix, ttl, log)
		return func(ctx context.Context, id string, fn contextCall) error {
			return k.DoAll(ctx, []string{id, id + " too"}, fn)
		}
	},
	"WithLimit":    doWithOption(warlock.WithLimit(1)),
	"WithReplicas": doWithOption(warlock.WithReplicas(1)),
	"wrapper": func(c []redis.UniversalClient, ttl time.Duration, log warlock.Option) lockByID {
		return warlock.NewKeyed(new(wrap(c[0])), locktest.Prefix, ttl, log).Do
	},
	"quorum": func(c []redis.UniversalClient, ttl time.Duration, log warlock.Option) lockByID {
		return warlock.NewQuorumKeyed(c, locktest.Prefix, ttl, warlock.QuorumPersistent(), log).Do
	},
}

func doWithOption(option warlock.Option) lockWay {
	return func(c []redis.UniversalClient, ttl time.Duration, log warlock.Option) lockByID {
		return func(ctx context.Context, id string, fn contextCall) error {
			return warlock.Do(ctx, c[0], locktest.Prefix+id, ttl, fn, option, log)
		}
	}
}

// lockWith returns the lockByID of one of lockWays on a single server. It logs nothing.
func lockWith(way string, client redis.UniversalClient) lockByID {
	return lockWays[way]([]redis.UniversalClient{client}, staleTTL, silently)
}

// hold takes n locks at once. release unlocks them at once, and requires that none was lost.
func (lock lockByID) hold(t *testing.T, n int) (release func()) {
	var locking, holding sync.WaitGroup
	ctx, unlock := context.WithCancel(context.Background())
	for i := range n {
		locking.Add(1)
		locked := sync.OnceFunc(locking.Done)
		holding.Go(func() {
			defer locked()
			err := lock(context.Background(), fmt.Sprint("held:", i), func(context.Context) error {
				locked()
				<-ctx.Done()
				return nil
			})
			if err != nil {
				t.Errorf("lock %d: %v", i, err)
			}
		})
	}
	locking.Wait()
	release = func() {
		unlock()
		holding.Wait()
	}
	t.Cleanup(release)
	return release
}

// callEvery starts call at each interval for d, each time with a new ID, and waits for all calls.
func callEvery(interval, d time.Duration, call func(id string)) {
	var calls sync.WaitGroup
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(interval) {
		id := fmt.Sprint(time.Now().UnixNano())
		calls.Go(func() { call(id) })
	}
	calls.Wait()
}

// takesAtMost calls f, and fails the test if that takes longer than limit.
func takesAtMost(t *testing.T, limit time.Duration, what string, f func()) {
	t.Helper()
	began := time.Now()
	f()
	if took := time.Since(began); took > limit {
		t.Errorf("%s took %v, want at most %v", what, took, limit)
	}
}

// connectionsInUse returns how many connections have been taken from each pool of client.
func connectionsInUse(client redis.UniversalClient) (main, pipelines uint32) {
	s := client.PoolStats()
	return s.TotalConns - s.IdleConns, s.PipelineStats.TotalConns - s.PipelineStats.IdleConns
}
