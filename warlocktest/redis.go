package warlocktest

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/warlock-go/warlock/internal/bubble"
	"github.com/warlock-go/warlock/internal/protocol"
)

// Redis is an in-process Redis server that stops when the test ends. Call its
// methods from the test's goroutine; the code under test may run on others.
type Redis struct {
	t       testing.TB
	addr    string // identifies the server; nothing listens there
	server  *bubble.Redis
	network *network
	waiters waiters
	work    work

	clock     *clockwork.FakeClock // nil in a bubble
	syncMu    sync.Mutex           // held while the server's time is set
	advanceMu sync.Mutex           // serializes Advance
	timers    timers
	handoffs  handoffs
	unclocked unclocked
	sawEvent  atomic.Bool // something other than a renewal has happened to a lock
}

// Start starts a Redis with a fake clock, and stops it when t ends. Time passes
// only in [Redis.Advance], so no lease expires unexpectedly on a slow machine.
// Pass the clock to the locks under test:
//
//	mu := warlock.NewMutex(r.Client(), "lock:invoice:42", ttl, warlock.WithClock(r.Clock()))
//
// The clock starts at the current time. It drives only the locks and the server;
// context deadlines and client timeouts use real time. If the code under test
// cannot take a clock, use [Bubble].
//
// Each Redis starts empty and is independent of the others, so tests can run in
// parallel. Stop all goroutines that hold or wait for locks before the test ends.
func Start(t testing.TB) *Redis {
	t.Helper()
	r := &Redis{t: t, server: startServer(), clock: clockwork.NewFakeClock()}
	r.syncServerTime()
	r.connect(r.syncServerTime)
	return r
}

// Bubble runs f in a [testing/synctest] bubble, with a Redis that uses the
// bubble's time. The code under test needs no fake clock, so omit
// [warlock.WithClock]. Time advances when all goroutines are blocked, and
// [time.Sleep] takes no real time.
//
// Every goroutine that f starts must exit before f returns, or soon after.
//
// Do not exhaust a client's connection pool in a bubble. A call that waits for a
// connection uses timers that go-redis shares across the process, and a timer from
// another bubble makes the test hang or crash. A client from [Redis.Client] has a
// pool of 1000 connections.
func Bubble(t *testing.T, f func(*testing.T, *Redis)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		// Give the locks' goroutines time to exit after the clients are closed.
		t.Cleanup(func() { time.Sleep(time.Minute) })
		r := &Redis{t: t, server: startServer()}
		r.connect(func() {})
		f(t, r)
	})
}

// Client returns a new client, which is closed when the test ends. Use one client
// per simulated process. It retries a failed command up to 3 times.
//
// Connections are in memory, and nothing listens on the client's address. To build
// your own client, copy the Dialer from this client's Options.
func (r *Redis) Client() *redis.Client {
	// The pool is large so that no call waits for a connection; see Bubble.
	const poolSize = 1000
	client := redis.NewClient(&redis.Options{
		Addr:            r.addr,
		Dialer:          r.network.dial,
		PoolSize:        poolSize,
		MinRetryBackoff: time.Millisecond,
		MaxRetryBackoff: time.Millisecond,

		// go-redis retries this handshake under a mutex, which can stop a bubble's
		// clock.
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	})
	client.AddHook(scriptHook{&r.work})
	r.t.Cleanup(func() { _ = client.Close() }) // the test may have closed it
	return client
}

// Clock returns the fake clock, for [warlock.WithClock]. Move it with
// [Redis.Advance]. If you call the clock's own Advance method instead, the
// server's time follows, but nothing waits for the renewals that become due.
//
// Clock panics in a bubble. If code in a bubble requires a clock, pass it
// [clockwork.NewRealClock].
func (r *Redis) Clock() *clockwork.FakeClock {
	if r.clock == nil {
		panic("warlocktest: Clock called in a bubble, which has no fake clock: " +
			"omit warlock.WithClock, or pass it clockwork.NewRealClock()")
	}
	return r.clock
}

// stolenID is the lease ID that Steal writes.
const stolenID = "warlocktest:thief"

// Steal overwrites key so that another holder owns the lock, whether it was free
// or held by a writer or readers. The previous holder notices at its next renewal,
// within a third of its TTL. The lock stays held until [Redis.Expire] is called or
// the test ends.
//
// Steal works while Redis is down.
func (r *Redis) Steal(key string) {
	r.t.Helper()
	mini := r.server.Mini
	if mini.Set(key, stolenID) == nil {
		return
	}
	mini.Del(key) // the key holds another type
	if err := mini.Set(key, stolenID); err != nil {
		r.t.Fatalf("warlocktest: Steal(%q): %v", key, err)
	}
}

// Expire frees the lock key by expiring all its leases on the server, whether they
// belong to a writer, readers, permit holders or [Redis.Steal]. A holder notices
// at its next renewal. Waiters notice when they next poll: call [Redis.Advance],
// or sleep in a bubble, for 4 seconds.
//
// Expire works while Redis is down.
func (r *Redis) Expire(key string) {
	// Delete the reader set first: the lock stays held until the key is deleted too.
	// In the other order, a new reader could lose its lease.
	r.server.Mini.Del(protocol.Companion(key, readersSuffix))
	r.server.Mini.Del(key)
}

// Down simulates an outage until [Redis.Up] is called. Calls in flight fail
// immediately, and so do new calls. The data is kept, and leases continue to
// expire. A request that had already arrived may still run without a reply. With
// [Start], an unlock gives up after at most one second of real time.
//
// Down does nothing if Redis is already down.
func (r *Redis) Down() { r.network.set(down) }

// Freeze simulates a server that hangs, until [Redis.Up] or [Redis.Down] is called. New
// connections are accepted, but requests get no reply, so a call fails only at its own
// timeout. Use it to test that a fast path has one. Leases continue to expire. After
// Up, the server runs the requests that it has received meanwhile.
//
// With [Start], the limit of a try is real time, and that of a wait ends only in
// [Redis.Advance]. In a [Bubble], neither takes real time.
func (r *Redis) Freeze() { r.network.set(frozen) }

// Up ends the outage started by [Redis.Down] or [Redis.Freeze]. Locks retry failed
// requests after a delay, so call [Redis.Advance] afterwards: a sixth of the TTL for
// a failed renewal, or 4 seconds for a waiter. A failed release is retried in real
// time, which Advance does not affect; use [Bubble] to test that.
//
// Up does nothing if Redis is already up.
func (r *Redis) Up() { r.network.set(up) }

// readersSuffix names the set of a lock's readers or permit holders.
const readersSuffix = ":readers"
