package systemtest

import (
	"context"
	"crypto/tls"
	"errors"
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
	if err != nil {
		t.Fatal(err)
	}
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

func (r *tlsRedis) kill() {
	for _, s := range r.servers {
		s.Do("CLIENT", "KILL", "LADDR", s.TLSAddr)
	}
}

// fillPools fills both of client's pools for each server.
func (r *tlsRedis) fillPools(t *testing.T, client redis.UniversalClient) {
	for i, s := range r.servers {
		node, single := client.(*redis.Client)
		if !single {
			key := []string{"b", "a"}[i] // in the lower and the upper half of the slots
			var err error
			node, err = client.(*redis.ClusterClient).MasterForKey(t.Context(), key)
			if err != nil {
				t.Fatal(err)
			}
		}
		fillMainPool(t, node)
		fillPipelinePool(t, s, node)
	}
}

// fillMainPool stops at 40 connections, because the default size grows with the number of CPUs.
func fillMainPool(t *testing.T, client *redis.Client) {
	for range min(client.Options().PoolSize, 40) {
		conn := client.Conn()
		defer conn.Close()
		if err := conn.Ping(t.Context()).Err(); err != nil {
			t.Fatal(err)
		}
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

// A tlsUser has its own client and key, so that no other call uses up its closed connections.
type tlsUser struct {
	client redis.UniversalClient
	key    string
	log    redistest.Log
	clock  *clockwork.FakeClock // makes a renewal due, although the TTL is long
	idle   func()               // returns once the pools are full of closed connections
}

func (u *tlsUser) options() []warlock.Option {
	return []warlock.Option{warlock.WithLogger(u.log.Logger()), warlock.WithClock(u.clock)}
}

func (u *tlsUser) mutex() *warlock.Mutex {
	return warlock.NewMutex(u.client, u.key, locktest.LongTTL, u.options()...)
}

func (u *tlsUser) keyed() *warlock.Keyed {
	return warlock.NewKeyed(u.client, u.key+":", locktest.LongTTL, u.options()...)
}

// loggedFailure reports whether the log has a failed request. A slow machine causes other lines, so
// only the tests in virtual time require an empty log.
func (u *tlsUser) loggedFailure() bool {
	return u.log.Count("\n") > u.log.Count("not responding")+u.log.Count("timed out waiting")
}

// run runs use, and fails if it logs a failure. That also ends the call, whose retry would
// otherwise wait for the fake clock.
func (u *tlsUser) run(ctx context.Context, use tlsUse) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // ends with ctx
		defer cancel()
		pollUntil(ctx, u.loggedFailure)
	}()
	err := use(ctx, u)
	if u.loggedFailure() {
		return errors.Join(err, fmt.Errorf("logged: %s", &u.log))
	}
	return err
}

// longJob is idle, and then holds the lease of ctx for longer than its TTL.
func (u *tlsUser) longJob(ctx context.Context) error {
	u.idle()
	lease := warlock.LeaseFrom(ctx)
	for range 3 {
		if err := u.clock.BlockUntilContext(ctx, 1); err != nil {
			return err
		}
		before := lease.Deadline()
		u.clock.Advance(locktest.LongTTL / 2)
		pollUntil(ctx, func() bool { return lease.Deadline().After(before) })
		if ctx.Err() != nil {
			break
		}
	}
	return context.Cause(ctx)
}

func pollUntil(ctx context.Context, cond func() bool) {
	for ctx.Err() == nil && !cond() {
		time.Sleep(10 * time.Millisecond)
	}
}

// A tlsUse calls u.idle once, just before the request that it tests.
type tlsUse func(ctx context.Context, u *tlsUser) error

type tlsJob = func(context.Context) error

// tlsLocks lists the ways to run a job under a lock.
var tlsLocks = map[string]func(context.Context, *tlsUser, tlsJob) error{
	"Mutex": func(ctx context.Context, u *tlsUser, job tlsJob) error {
		return u.mutex().Do(ctx, job)
	},
	"Keyed": func(ctx context.Context, u *tlsUser, job tlsJob) error {
		return u.keyed().Do(ctx, locktest.ID, job)
	},
	"Do": func(ctx context.Context, u *tlsUser, job tlsJob) error {
		return warlock.Do(ctx, u.client, u.key, locktest.LongTTL, job, u.options()...)
	},
	"Semaphore": func(ctx context.Context, u *tlsUser, job tlsJob) error {
		s := warlock.NewSemaphore(u.client, u.key, 2, locktest.LongTTL, u.options()...)
		return s.Do(ctx, job)
	},
}

// tlsUses returns the uses by name.
func tlsUses() map[string]tlsUse {
	uses := map[string]tlsUse{
		"Mutex.TryLock": func(ctx context.Context, u *tlsUser) error {
			return tryAfterIdle(ctx, u, locktest.WriteLocker(u.mutex()))
		},
		"Keyed.TryLock": func(ctx context.Context, u *tlsUser) error {
			return tryAfterIdle(ctx, u, locktest.KeyedWriteLocker(u.keyed(), locktest.ID))
		},
		"LockAll":      lockAllAfterIdle,
		"Lease.Extend": whileHeld(extendLease),
		"Extend":       whileHeld(extendByID),
		"Inspect":      whileHeld(inspectHolder),
		"List":         whileHeld(listHolder),
	}
	for name, do := range tlsLocks {
		uses[name+" locks"] = func(ctx context.Context, u *tlsUser) error {
			u.idle()
			return do(ctx, u, func(context.Context) error { return nil })
		}
		uses[name+" renews"] = func(ctx context.Context, u *tlsUser) error {
			return do(ctx, u, u.longJob)
		}
		uses[name+" unlocks"] = func(ctx context.Context, u *tlsUser) error {
			return do(ctx, u, func(context.Context) error {
				u.idle()
				return nil
			})
		}
	}
	return uses
}

func tryAfterIdle(ctx context.Context, u *tlsUser, l locktest.Locker) error {
	u.idle()
	if ok, err := l.TryLockContext(ctx); !ok {
		return fmt.Errorf("a free lock was not granted: %v", err)
	}
	return l.UnlockContext(ctx)
}

func lockAllAfterIdle(ctx context.Context, u *tlsUser) error {
	u.idle()
	unlock, err := u.keyed().LockAll(ctx, "1", "2", "3", "4")
	if err == nil {
		unlock()
	}
	return err
}

// whileHeld returns a use that locks a Mutex, is idle, and then makes call.
func whileHeld(call func(context.Context, *tlsUser) error) tlsUse {
	return func(ctx context.Context, u *tlsUser) error {
		return u.mutex().Do(ctx, func(ctx context.Context) error {
			u.idle()
			return call(ctx, u)
		})
	}
}

func extendLease(ctx context.Context, _ *tlsUser) error {
	return warlock.LeaseFrom(ctx).Extend(ctx, 2*locktest.LongTTL)
}

func extendByID(ctx context.Context, u *tlsUser) error {
	return warlock.Extend(ctx, u.client, u.key, warlock.LeaseFrom(ctx).ID(), 2*locktest.LongTTL)
}

func inspectHolder(ctx context.Context, u *tlsUser) error {
	return oneHolder(warlock.Inspect(ctx, u.client, u.key))
}

func listHolder(ctx context.Context, u *tlsUser) error {
	result := errors.New("the lock is not listed")
	for status, err := range warlock.List(ctx, u.client, u.key+"*") {
		if result = oneHolder(status, err); result != nil {
			break
		}
	}
	return result
}

func oneHolder(status warlock.Status, err error) error {
	if err == nil && len(status.Holders) != 1 {
		return fmt.Errorf("the status is %+v, want one holder", status)
	}
	return err
}

// begin runs use until it is idle, and fills its pools. The result runs the rest of it.
func (r *tlsRedis) begin(t *testing.T, key string, use tlsUse) (finish func(*testing.T)) {
	ctx := t.Context()
	idle := make(chan struct{})
	resumed, resume := context.WithCancel(ctx)
	t.Cleanup(resume)
	u := &tlsUser{client: r.client(t), key: key, clock: clockwork.NewFakeClock()}
	u.idle = func() {
		close(idle)
		<-resumed.Done()
	}
	result := locktest.Go(func() error { return u.run(ctx, use) })
	locktest.Wait(t, idle, key+" is idle")
	r.fillPools(t, u.client)
	return func(t *testing.T) {
		resume()
		if err := locktest.Wait(t, result, "the call returns"); err != nil {
			t.Error(err)
		}
	}
}

// Both pools are full of closed connections. No lease is lost, and no call or renewal fails.
func TestPromiseLocksSurviveClosedTLSConnections(t *testing.T) {
	t.Parallel()
	var subtests sync.WaitGroup // they mostly wait, so -parallel should not limit them
	defer subtests.Wait()
	for _, kind := range []string{"server", "Cluster"} {
		subtests.Go(func() { t.Run(kind+"/kill", func(t *testing.T) { testKilled(t, kind) }) })
		subtests.Go(func() { t.Run(kind+"/timeout", func(t *testing.T) { testTimedOut(t, kind) }) })
	}
}

// testKilled closes connections that were just used.
func testKilled(t *testing.T, kind string) {
	r := startTLS(t, kind)
	for name, use := range tlsUses() {
		t.Run(name, func(t *testing.T) {
			finish := r.begin(t, name, use)
			r.kill()
			finish(t)
		})
	}
}

// testTimedOut has all uses wait for the same idle timeout.
func testTimedOut(t *testing.T, kind string) {
	r := startTLS(t, kind)
	begun := make(map[string]func(*testing.T))
	for name, use := range tlsUses() {
		begun[name] = r.begin(t, name, use)
	}
	r.timeOut(t)
	for name, finish := range begun {
		t.Run(name, finish)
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
	const entries = 200
	for i := range entries {
		s.Do("SET", i, "cached")
	}
	readAll := func() (hits uint64) {
		before := client.CSCStats().Hits
		for i := range entries {
			if err := client.Get(t.Context(), fmt.Sprint(i)).Err(); err != nil {
				t.Fatal(err)
			}
		}
		return client.CSCStats().Hits - before
	}
	u := &tlsUser{client: client, key: locktest.Key, clock: clockwork.NewFakeClock()}
	u.idle = func() {
		redistest.Eventually(t, func() bool { return readAll() == entries }, "all are cached")
		for _, id := range fillPipelinePool(t, s, client) {
			s.Do("CLIENT", "KILL", "ID", id)
		}
	}
	if err := u.run(locktest.Context(t), tlsUses()["Keyed renews"]); err != nil {
		t.Error(err)
	}
	if hits := readAll(); hits != entries {
		t.Errorf("%d of %d entries are still cached", hits, entries)
	}
}
