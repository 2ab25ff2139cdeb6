package lock

import (
	"context"
	"errors"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/collect"
	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/quorum"
)

// A config is what the engine knows about a lock, apart from its key and its calls. All locks of
// a Keyed have the same one. It does not change.
type config struct {
	Settings
	group *group
	clock clockwork.Clock // the group's

	ttl         time.Duration
	replicaWait protocol.Replicas // how to wait for Settings.Replicas
	lease       lease.Config
	claim       claim.Config

	// silentServerWait is how long a try may have to wait for replicas, or for a quorum's minority,
	// before it gets its answer without them.
	silentServerWait time.Duration

	mayBeSharded bool // different keys may be on different servers
}

// newConfig returns the config of g's locks with s. ttl is in whole milliseconds. The store must
// complete it.
func newConfig(g *group, ttl time.Duration, s Settings) *config {
	c := &config{Settings: s, group: g, clock: g.clock, ttl: ttl}
	c.lease = lease.Config{Clock: g.clock, TTL: ttl, RenewFor: s.renewFor(), Timers: g.timers}
	if g.batching == batched {
		c.lease.Jitter = ttl / jitterDivisor
	}
	c.claim = claim.Config{
		Group: &g.claims, Lease: &c.lease, Label: protocol.Label(s.Owner), MinHold: s.MinHold,
		RetryInterval: s.RetryInterval, ReplyTimeout: c.replyTimeout(), Replicated: s.Replicas > 0,
	}
	if c.mayRetain() {
		c.claim.KeepActive = c.maxIdle()
	}
	return c
}

// newBackend returns the backend for key. It fails if key is invalid.
func (c *config) newBackend(key string) (backend, error) {
	return c.group.store.newBackend(c, key)
}

// replyTimeout bounds the wait for a reply, in real time. It is the TTL,
// because a grant that arrives later has already expired. A fake clock's TTL is
// unrelated to network latency, so there it is at least a second.
func (c *config) replyTimeout() time.Duration {
	if c.clock == RealClock {
		return c.ttl
	}
	return max(c.ttl, time.Second)
}

func (c *config) mayRetain() bool { return c.Retention > 0 && !c.NoRenewal && c.MinHold == 0 }

// maxIdle returns how long a grant may stay idle.
func (c *config) maxIdle() time.Duration { return min(c.Retention, 2*c.ttl/3) }

// longestExpiry returns the expiry that the key has when a call returns with the lock.
func (c *config) longestExpiry() time.Duration { return max(c.ttl, c.MinHold) }

// newBudget returns the budget of a call for several locks that begins now.
func (c *config) newBudget() collect.Budget {
	life := MaxTTL
	if renewals := c.renewFor(); renewals >= 0 {
		life = max(c.ttl, renewals)
	}
	return collect.NewBudget(time.Now(), c.ttl, life)
}

// In a batched group, a renewal may be sent early by up to the TTL over jitterDivisor. Leases that
// were granted together then drift further apart with each renewal.
const jitterDivisor = 12

// The following interfaces hide whether a lock lives on one server or on a quorum. All
// implementations are safe for concurrent use.

// A backend performs the operations on one key. [protocol.Lock] documents them.
type backend interface {
	claim.Backend
	cleanup.Backend
	WhyNoReply() error
	HasFailed(d time.Duration) bool
	ClientServed() bool
	RenewAsync(ctx context.Context, r protocol.Renewal, done func(waiting bool, err error))
	ReportInUse(ctx context.Context, id string, ttl time.Duration) error
	Blocks(ctx context.Context, id string) (bool, error)
	WrapError(op string, err error) error
	WrapContextError(ctx context.Context, op string, lastErr error) error
	TakeVotingChanges() []protocol.VotingChange
}

// A store is where the locks of a group live.
type store interface {
	// configure prepares for locks with c, whose TTL is ttl before rounding. It completes
	// c, or fails if the store cannot support c.Replicas.
	configure(c *config, ttl time.Duration) error

	// newBackend returns the backend for key. It fails if key is invalid.
	newBackend(c *config, key string) (backend, error)
}

// A serverStore is one server or cluster.
type serverStore struct{ permissions *protocol.Permissions }

func (s *serverStore) configure(c *config, ttl time.Duration) error {
	client := c.group.senders[0].Client()
	wait, err := protocol.NewReplicas(client, c.Replicas, ttl)
	c.replicaWait = wait
	c.silentServerWait = 2 * wait.Timeout() // another try's WAIT, and its own
	c.mayBeSharded = client.Describe().Kind != driver.Single
	return err
}

func (s *serverStore) newBackend(c *config, key string) (backend, error) {
	l, err := protocol.New(c.group.senders[0], key)
	if err != nil {
		return nil, err
	}
	l.SharePermissions(s.permissions)
	l.RequireReplicas(c.replicaWait)
	return l, nil
}

// A quorumStore is a quorum of servers.
type quorumStore struct{ quorum *quorum.Quorum }

func (s *quorumStore) configure(c *config, ttl time.Duration) error {
	if c.Replicas > 0 {
		return errors.New(
			"not supported on a quorum: each lock is already on a majority of the servers")
	}
	s.quorum.Prepare(max(ttl, c.MinHold)) // the longest expiry that a key may get
	c.silentServerWait = s.quorum.MinorityWait()
	return nil
}

func (s *quorumStore) newBackend(c *config, key string) (backend, error) {
	return s.quorum.Lock(c.group.senders, key, c.MinHold)
}
