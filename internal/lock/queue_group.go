package lock

import (
	"cmp"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/lograte"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/quorum"
	"github.com/warlock-go/warlock/internal/refmap"
	"github.com/warlock-go/warlock/internal/send"
)

// A group is what a set of locks share: those of one constructor, or those that Acquire takes
// with one client and one clock.
type group struct {
	// These do not change.
	clock    clockwork.Clock
	timers   lease.Timers
	batching batching
	hooks    Hooks
	store    store
	senders  []send.Sender // one for each client of the store
	prefix   string        // what the keys of a Keyed start with, and otherwise ""
	created  *clockReading // nil if clock is RealClock

	queues *refmap.Map[queueKey, caller] // for Acquire (see call_bykey.go), and otherwise nil

	// These belong to the store's client or quorum.
	releases   *cleanup.ReleaseQueue
	logLimiter *lograte.Limiter
	tries      *busy.Tries // nil on a quorum

	claims     claim.Group // has the subscriber
	idleGrants atomic.Int64
	lastConfig atomic.Pointer[config] // most calls of Acquire need the same as the call before
}

// batching is whether the locks of a group batch their requests and share one timer.
type batching bool

const (
	unbatched batching = false
	batched   batching = true
)

// newGroup returns a group without a store.
func newGroup(clock clockwork.Clock, hooks Hooks, b batching) *group {
	g := &group{clock: clock, timers: clock, batching: b, hooks: hooks}
	g.claims.Track = g.track
	g.claims.HasFakeClock = g.hasFakeClock
	if clock != RealClock {
		g.created = &clockReading{own: clock.Now(), real: time.Now()}
	}
	if b == batched {
		g.timers = lease.NewTimerQueue(clock)
	}
	return g
}

// newServerGroup returns a group of locks on the server or cluster of c.
func newServerGroup(c *client, clock clockwork.Clock, hooks Hooks, b batching) *group {
	g := newGroup(clock, hooks, b)
	g.senders = []send.Sender{g.newSender(c.direct)}
	g.store = &serverStore{permissions: c.permissions}
	g.claims.Subscriber = c.subscriber()
	g.releases = &c.releases
	g.logLimiter = &c.logLimiter
	g.tries = &c.tries
	g.claims.Latency = c.lastAcquireLatency
	return g
}

// newQuorumGroup returns a group of locks on q.
func newQuorumGroup(q *quorum.Quorum, clock clockwork.Clock, hooks Hooks, b batching) *group {
	g := newGroup(clock, hooks, b)
	g.senders = q.Senders(g.newSender)
	g.store = &quorumStore{quorum: q}
	g.claims.Subscriber = q.Subscriber()
	g.releases = &q.Releases
	g.logLimiter = &q.Log
	g.claims.Latency = &q.LastAcquireLatency
	g.claims.OnQuorum = true
	return g
}

// byKey reports whether the locks of g are those of Acquire.
func (g *group) byKey() bool { return g.queues != nil }

// acquireLatency returns how long the last reply to a request for a lock has taken on g's client or
// quorum, or 0 if there is none. It includes any wait for a connection or a batch. All limits that
// count round trips use it.
func (g *group) acquireLatency() time.Duration { return time.Duration(g.claims.Latency.Load()) }

// newSender returns a Sender for the group's requests to client.
func (g *group) newSender(client *send.Client) send.Sender {
	var s send.Sender = client
	if g.batching == batched {
		s = client.NewPipeline()
	}
	if g.hooks.WrapSender != nil {
		s = g.hooks.WrapSender(s)
	}
	return s
}

// mustServerGroup returns the group for a constructor's locks on one server or cluster. It
// may modify o. It panics if r is nil or unsupported.
func mustServerGroup(r driver.Redis, key string, ttl time.Duration, o *Options, b batching) *group {
	if err := checkClient(r, key); err != nil {
		panic(err)
	}
	hooks := instrument(o, ttl, r)
	return newServerGroup(clientOf(r), o.Clock, hooks, b)
}

// mustQuorumGroup is mustServerGroup for a quorum. It panics if the servers do not form one.
func mustQuorumGroup(
	servers []driver.Redis, key string, ttl time.Duration, o *Options, b batching,
) *group {
	if err := quorum.Check(servers); err != nil {
		panic(fmt.Errorf("warlock: the quorum for key %s %w", protocol.Quote(key), err))
	}
	hooks := instrument(o, ttl, servers...)
	return newQuorumGroup(quorumOf(servers, &o.Settings), o.Clock, hooks, b)
}

// open returns the config for ttl and s, and the backend for key. It fails on an invalid argument,
// with an error about name.
func (g *group) open(name, key string, ttl time.Duration, s Settings) (*config, backend, error) {
	rounded := ttl.Truncate(time.Millisecond)
	cfg := g.lastConfig.Load()
	if cfg == nil || cfg.ttl != rounded || cfg.Settings != s {
		cfg = newConfig(g, rounded, s)
		if err := g.store.configure(cfg, ttl); err != nil {
			return nil, nil, fmt.Errorf("warlock: WithReplicas for key %s: %w", protocol.Quote(name), err)
		}
		g.lastConfig.Store(cfg)
	}
	b, err := cfg.newBackend(key)
	return cfg, b, cmp.Or(err, CheckTTL(name, ttl))
}

// mustOpen is open for a constructor: it panics on an invalid argument.
func (g *group) mustOpen(name, key string, ttl time.Duration, s Settings) (*config, backend) {
	cfg, b, err := g.open(name, key, ttl, s)
	if err != nil {
		panic(err)
	}
	return cfg, b
}

// track marks the start of work that must finish before a fake clock advances.
func (g *group) track() (done func()) {
	if g.hooks.Track == nil {
		return func() {}
	}
	return g.hooks.Track()
}

// A clockReading is one instant, on an injected clock and in real time.
type clockReading struct{ own, real time.Time }

// driftDivisor limits how far a wrapper of the real clock may drift, as a fraction of the
// elapsed time.
const driftDivisor = 10

// hasFakeClock reports whether g's clock is a test's, rather than the real one or a program's
// wrapper of that. A fake clock's wrapper hides the Advance method, but does not keep pace with
// real time. The offset says nothing: a fake clock starts at the current time by default.
func (g *group) hasFakeClock() bool {
	if g.created == nil {
		return false
	}
	_, advances := g.clock.(interface{ Advance(time.Duration) })
	if advances || g.hooks.Track != nil { // package warlocktest sets Track for its clock
		return true
	}
	elapsed := time.Since(g.created.real)
	drift := g.clock.Now().Sub(g.created.own) - elapsed
	return drift.Abs() >= elapsed/driftDivisor
}
