package lock

import (
	"cmp"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/lograte"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/quorum"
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
	byKey    bool // the locks are those of Acquire (see bykey.go)
	store    store

	// These belong to the store's client or quorum.
	subscriber subscriber
	releases   *cleanup.ReleaseQueue
	logLimiter *lograte.Limiter

	outage     outageMonitor[logger]
	idleGrants atomic.Int64
}

// batching is whether the locks of a group batch their requests and share one timer.
type batching bool

const (
	unbatched batching = false
	batched   batching = true
)

// init initializes g. The caller must then call useClient or useQuorum.
func (g *group) init(clock clockwork.Clock, hooks Hooks, b batching) {
	g.clock = clock
	g.hooks = hooks
	g.batching = b
	g.timers = clock
	if b == batched {
		g.timers = lease.NewTimerQueue(clock)
	}
}

// useClient puts the locks of g on the server or cluster of c.
func (g *group) useClient(c *client) {
	g.store = &serverStore{sender: g.newSender(c.direct), permissions: c.permissions}
	g.subscriber = c.subscriber()
	g.releases = &c.releases
	g.logLimiter = &c.logLimiter
}

// useQuorum puts the locks of g on q.
func (g *group) useQuorum(q *quorum.Quorum) {
	g.store = &quorumStore{quorum: q, senders: q.Senders(g.newSender)}
	g.subscriber = q.Subscriber()
	g.releases = &q.Releases
	g.logLimiter = &q.Log
}

func (g *group) onQuorum() bool {
	_, ok := g.store.(*quorumStore)
	return ok
}

// newSender returns a Sender for the group's requests to client.
func (g *group) newSender(client send.Client) send.Sender {
	var s send.Sender = client
	if g.batching == batched {
		s = client.NewPipeline()
	}
	if g.hooks.WrapSender != nil {
		s = g.hooks.WrapSender(s)
	}
	return s
}

// serverGroup returns the group for a constructor's locks on one server or cluster. It may
// modify o. It panics if r is nil or unsupported.
func serverGroup(r send.Redis, key string, ttl time.Duration, o *Options, b batching) *group {
	if err := checkClient(r, key); err != nil {
		panic(err)
	}
	hooks := instrument(o, ttl, r)
	g := new(group)
	g.init(o.Clock, hooks, b)
	g.useClient(clientOf(r))
	return g
}

// quorumGroup is serverGroup for a quorum. It panics if the servers do not form one.
func quorumGroup(
	servers []send.Redis, key string, ttl time.Duration, o *Options, b batching,
) *group {
	if err := quorum.Check(servers); err != nil {
		panic(fmt.Errorf("warlock: the quorum for key %s %w", protocol.Quote(key), err))
	}
	hooks := instrument(o, ttl, servers...)
	g := new(group)
	g.init(o.Clock, hooks, b)
	g.useQuorum(quorumOf(servers, &o.Settings))
	return g
}

// open returns the config for locks whose keys start with prefix, and the backend for one
// such key. It fails on an invalid argument.
func (g *group) open(prefix, key string, ttl time.Duration, s Settings) (*config, backend, error) {
	cfg := &config{
		Settings: s, group: g, prefix: prefix,
		ttl: ttl.Truncate(time.Millisecond), label: protocol.Label(s.Owner),
	}
	if err := g.store.configure(cfg, ttl); err != nil {
		return nil, nil, fmt.Errorf("warlock: WithReplicas for key %s: %w",
			protocol.Quote(prefix), err)
	}
	b, err := cfg.newBackend(key)
	return cfg, b, cmp.Or(err, CheckTTL(prefix, ttl))
}

// mustOpen is open for a constructor: it panics on an invalid argument.
func (g *group) mustOpen(prefix, key string, ttl time.Duration, s Settings) (*config, backend) {
	cfg, b, err := g.open(prefix, key, ttl, s)
	if err != nil {
		panic(err)
	}
	return cfg, b
}
