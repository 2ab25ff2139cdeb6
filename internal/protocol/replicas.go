package protocol

import (
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
)

// Replicas say how many replicas must have a grant or a renewal. The zero value
// says none.
type Replicas struct {
	want   int
	within time.Duration // the server waits for them for that long
}

// The server waits for replicas for a share of the ttl, and not so long that a
// client takes the connection for a dead one.
const (
	replicasShare = 6
	replicasMost  = time.Second
)

// NewReplicas returns Replicas for locks of that ttl. It errs if WAIT cannot be sent
// to the server of a lock: a client of a type of the user's own may send it to any
// server, and that would count the replicas of others.
func NewReplicas(
	client redis.UniversalClient, want int, ttl time.Duration,
) (r Replicas, err error) {
	var read time.Duration
	switch c := client.(type) {
	case *redis.Client:
		read = c.Options().ReadTimeout
	case *redis.ClusterClient:
		read = c.Options().ReadTimeout
	default:
		if want > 0 {
			err = fmt.Errorf("the client is a %T: pass a *redis.Client or a *redis.ClusterClient, "+
				"which can send WAIT to the lock's server", client)
		}
		return r, err
	}
	within := min(ttl/replicasShare, replicasMost)
	if read > 0 {
		within = min(within, read/2)
	}
	return Replicas{want, max(within, time.Millisecond)}, nil // 0 would have no end
}

// RequireReplicas makes l a lock whose grants and renewals so many replicas must have. It
// is called before l is used.
func (l *Lock) RequireReplicas(r Replicas) { l.replicas = r }

// copies returns what the server is asked about the replicas of one request, or nil.
func (l *Lock) copies() *send.ReplicaWait {
	if l.replicas.want == 0 {
		return nil
	}
	return &send.ReplicaWait{Replicas: l.replicas.want, Timeout: l.replicas.within}
}

// durable returns why a write that c is of is not durable, or nil if it is. A server
// that becomes a replica while it waits answers UNBLOCKED: that passes.
func durable(c *send.ReplicaWait) error {
	err := c.Check()
	if err == nil {
		return nil
	}
	var few *send.ReplicasError
	switch {
	case errors.As(err, &few):
		return fmt.Errorf("%w: %w", ErrNotDurable, err)
	case send.IsServerError(err) && !mentions(err, passing...):
		return &noWait{err}
	}
	return err
}
