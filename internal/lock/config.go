package lock

import (
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A config is what the engine knows about a lock, apart from its key and its calls. All locks of
// a Keyed have the same one. It does not change.
type config struct {
	Settings
	group *group
	clock clockwork.Clock // the group's

	ttl         time.Duration
	label       string            // suffix of all IDs, which names the owner
	replicaWait protocol.Replicas // how to wait for Settings.Replicas
	lease       lease.Config

	// silentServerWait is how long a try may have to wait for replicas, or for a quorum's minority,
	// before it gets its answer without them.
	silentServerWait time.Duration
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

// In a batched group, a renewal may be sent early by up to the TTL over jitterDivisor. Leases that
// were granted together then drift further apart with each renewal.
const jitterDivisor = 12
