package systemtest

import (
	"crypto/tls"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Under TLS, go-redis learns that the server has closed an idle connection only by using it.

// A tlsRedis is one server with TLS, or the nodes of a Cluster.
type tlsRedis struct {
	servers []redistest.TLSServer
	config  *tls.Config
}

func startTLS(t *testing.T, kind string) *tlsRedis {
	ca := redistest.NewCA(t)
	own := ca.Issue("127.0.0.1")
	config, err := redistest.ClientTLS(ca, own)
	must(t, err)
	// Resumed sessions of TLS 1.2 need no key exchange, which makes it quick to fill many pools.
	config.MaxVersion = tls.VersionTLS12
	config.ClientSessionCache = tls.NewLRUClientSessionCache(0)
	if kind == "Cluster" {
		nodes := redistest.StartTLSCluster(t, ca, own)
		return &tlsRedis{servers: nodes[:], config: config}
	}
	return &tlsRedis{servers: []redistest.TLSServer{redistest.StartTLS(t, ca, own)}, config: config}
}

// client returns a client with default options.
func (r *tlsRedis) client(t *testing.T) redis.UniversalClient {
	o := &redis.UniversalOptions{TLSConfig: r.config}
	for _, s := range r.servers {
		o.Addrs = append(o.Addrs, s.TLSAddr)
	}
	client := redis.NewUniversalClient(o)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// After idleSeconds, go-redis looks for push messages before it uses a connection. A closed one
// then fails with another error, and is retried by other rules. Real idle timeouts are longer.
const idleSeconds = 5

// timeOut lets the idle timeout close all connections. It then turns the timeout off, so that a
// slow machine does not lose further ones.
func (r *tlsRedis) timeOut(t *testing.T) {
	for _, s := range r.servers {
		s.Do("CONFIG", "SET", "timeout", idleSeconds)
	}
	time.Sleep(idleSeconds * time.Second)
	for _, s := range r.servers {
		redistest.Eventually(t, func() bool { return len(s.Connections()) == 0 }, "all are closed")
		s.Do("CONFIG", "SET", "timeout", 0)
	}
}

func (r *tlsRedis) kill(*testing.T) {
	for _, s := range r.servers {
		s.Do("CLIENT", "KILL", "LADDR", s.TLSAddr)
	}
}

// fillPools fills both of client's pools for each server.
func (r *tlsRedis) fillPools(t *testing.T, client redis.UniversalClient) {
	fill := func(node *redis.Client) {
		// The default size grows with the number of CPUs.
		size := min(node.Options().PoolSize, 40)
		patient := node.WithTimeout(redistest.HangTimeout) // shares the pools
		redistest.FillPools(t, patient, size, redis.DefaultPipelinePoolSize)
	}
	cluster, ok := client.(*redis.ClusterClient)
	if !ok {
		fill(client.(*redis.Client))
		return
	}
	for _, key := range []string{"b", "a"} { // in the lower and the upper half of the slots
		node, err := cluster.MasterForKey(t.Context(), key)
		must(t, err)
		fill(node)
	}
}

// A tlsUser holds a lock. It has its own client, so that no other call uses up its closed
// connections.
type tlsUser struct {
	client redis.UniversalClient
	key    string
	lock   *warlock.Lock
	log    redistest.Log
	clock  *clockwork.FakeClock // makes a renewal due, although the TTL is long
}

func newTLSUser(t *testing.T, client redis.UniversalClient, key string) *tlsUser {
	u := &tlsUser{client: client, key: key, clock: clockwork.NewFakeClock()}
	var err error
	u.lock, err = warlock.Acquire(t.Context(), client, key, locktest.LongTTL, u.options()...)
	must(t, err)
	return u
}

func (u *tlsUser) options() []warlock.Option {
	return []warlock.Option{warlock.WithLogger(u.log.Logger()), warlock.WithClock(u.clock)}
}

// wantNoFailure checks that the log has no failed request. A slow machine causes other lines, so
// only the tests in virtual time require an empty log.
func (u *tlsUser) wantNoFailure(t *testing.T) {
	t.Helper()
	if u.log.Count("\n") > u.log.Count("not responding")+u.log.Count("timed out waiting") {
		t.Errorf("logged: %s", &u.log)
	}
}

// tlsCalls has one call for each way in which a request is sent.
var tlsCalls = map[string]func(*testing.T, *tlsUser){
	"TryLock": func(t *testing.T, u *tlsUser) {
		m := warlock.NewMutex(u.client, u.key+":free", locktest.LongTTL, u.options()...)
		if ok, err := m.TryLockContext(t.Context()); !ok {
			t.Fatalf("a free lock was not granted: %v", err)
		}
		locktest.Unlock(t, m)
	},
	"LockAll": func(t *testing.T, u *tlsUser) {
		k := warlock.NewKeyed(u.client, u.key+":", locktest.LongTTL, u.options()...)
		unlock, err := k.LockAll(locktest.Context(t), "1", "2", "3", "4")
		must(t, err)
		unlock()
	},
	"renewal": func(t *testing.T, u *tlsUser) { renewed(t, u.clock, u.lock) },
	"Release": func(t *testing.T, u *tlsUser) { must(t, u.lock.Release(t.Context())) },
	"Lock.Extend": func(t *testing.T, u *tlsUser) {
		must(t, u.lock.Extend(t.Context(), time.Hour))
	},
	"Extend by ID": func(t *testing.T, u *tlsUser) {
		must(t, warlock.Extend(t.Context(), u.client, u.key, u.lock.ID(), time.Hour))
	},
	"Inspect": func(t *testing.T, u *tlsUser) {
		if status := locktest.Inspect(t, u.client, u.key); len(status.Holders) != 1 {
			t.Errorf("the status is %+v, want one holder", status)
		}
	},
	"List": func(t *testing.T, u *tlsUser) {
		if keys := listed(t, u.client, u.key+"*"); len(keys) != 1 {
			t.Errorf("listed %q, want one lock", keys)
		}
	},
}

// Both pools are full of closed connections. No lease is lost, and no call or renewal fails.
func TestPromiseLocksSurviveClosedTLSConnections(t *testing.T) {
	t.Parallel()
	var subtests sync.WaitGroup // they mostly wait, so -parallel should not limit them
	defer subtests.Wait()
	for _, kind := range []string{"server", "Cluster"} {
		for name, closeAll := range map[string]func(*tlsRedis, *testing.T){
			"kill": (*tlsRedis).kill, "timeout": (*tlsRedis).timeOut,
		} {
			subtests.Go(func() {
				t.Run(kind+"/"+name, func(t *testing.T) { testClosed(t, startTLS(t, kind), closeAll) })
			})
		}
	}
}

func testClosed(t *testing.T, r *tlsRedis, closeAll func(*tlsRedis, *testing.T)) {
	users := make(map[string]*tlsUser)
	for name := range tlsCalls {
		users[name] = newTLSUser(t, r.client(t), name)
		r.fillPools(t, users[name].client)
	}
	closeAll(r, t)
	for name, u := range users {
		t.Run(name, func(t *testing.T) {
			tlsCalls[name](t, u)
			u.wantNoFailure(t)
			if name != "Release" {
				must(t, u.lock.Release(t.Context()))
			}
		})
	}
}

// The cached entries belong to the connections of the main pool, which stay open here.
func TestPromiseCacheSurvivesClosedTLSConnections(t *testing.T) {
	t.Parallel()
	r := startTLS(t, "server")
	s := r.servers[0]
	client := redis.NewClient(&redis.Options{
		Addr: s.TLSAddr, TLSConfig: r.config,
		ClientSideCacheConfig: new(redis.ClientSideCacheConfig),
	})
	defer client.Close()
	u := newTLSUser(t, client, locktest.Key)
	const entries = 200
	for i := range entries {
		s.Do("SET", i, "cached")
	}
	readAll := func() (hits uint64) {
		before := client.CSCStats().Hits
		for i := range entries {
			must(t, client.Get(t.Context(), fmt.Sprint(i)).Err())
		}
		return client.CSCStats().Hits - before
	}
	redistest.Eventually(t, func() bool { return readAll() == entries }, "all are cached")
	for _, id := range fillPipelinePool(t, s, client) {
		s.Do("CLIENT", "KILL", "ID", id)
	}
	renewed(t, u.clock, u.lock)
	must(t, u.lock.Release(t.Context()))
	u.wantNoFailure(t)
	if hits := readAll(); hits != entries {
		t.Errorf("%d of %d entries are still cached", hits, entries)
	}
}

// fillPipelinePool fills the pool for pipelines, and returns the IDs of its connections.
func fillPipelinePool(t *testing.T, s redistest.TLSServer, client *redis.Client) (ids []int64) {
	ids = make([]int64, redis.DefaultPipelinePoolSize)
	var pipelines sync.WaitGroup
	defer pipelines.Wait()
	s.Do("CLIENT", "PAUSE", redistest.HangTimeout.Milliseconds(), "WRITE")
	defer s.Do("CLIENT", "UNPAUSE")
	for i := range ids {
		pipelines.Go(func() {
			pipe := client.WithTimeout(redistest.HangTimeout).Pipeline()
			pipe.Publish(t.Context(), "unused", "") // counts as a write, and needs no slot
			id := pipe.ClientID(t.Context())
			if _, err := pipe.Exec(t.Context()); err != nil {
				t.Error(err)
			}
			ids[i] = id.Val()
		})
	}
	redistest.Eventually(t, func() bool {
		return s.Info("blocked_clients") == fmt.Sprint(len(ids))
	}, "each pipeline has a connection")
	return ids
}
