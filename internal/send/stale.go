package send

import (
	"context"
	"math"
	"time"

	"github.com/redis/go-redis/v9"
)

// Pooled connections can be useless although new ones work: a load balancer has forgotten
// them, or they lead to a master that has been demoted. go-redis finds that out for one
// connection at a time, and a lease has only four attempts at a renewal. Two rules get a
// command to a new connection, however large the pool is:
//
//  1. A command that a replica rejects is sent again at once: see [direct.skipReplicas].
//  2. A holder that gets no answer discards the idle connections: see [DropIdle].

// skipReplicas runs send, and repeats it while it fails with READONLY. Such a command has
// done nothing, and go-redis has closed its connection. The last repetition is one that finds
// no idle connection, so a server that stays read-only gets a command about twice.
func (d *direct) skipReplicas(ctx context.Context, send func(context.Context) error) error {
	err := send(ctx)
	for left := math.MaxInt; left > 0 && redis.IsReadOnlyError(err); {
		single, pipelined := idleConns(d.single)
		left = min(left-1, single+pipelined)
		err = send(ctx)
	}
	return err
}

// dropTimeout bounds the wait in DropIdle. It normally needs no network, but a hook may
// block, and go-redis dials if the program takes the last idle connection first.
const dropTimeout = 250 * time.Millisecond

// DropIdle closes client's idle connections to the server of key, and then calls dropped.
// It does neither if another call has done that in the last second.
//
// go-redis has no method for this, but it closes a connection on which a command times
// out. So each connection gets a PING whose deadline has passed before it is sent.
func DropIdle(client redis.UniversalClient, key string, dropped func()) {
	d := directOf(client)
	server := d.serverOf(key)
	if server == nil {
		return
	}
	_ = d.drops.run(server, dropTimeout, func(ctx context.Context) error {
		defer dropped()
		c := clone(server, func(o *redis.Options) {
			o.ContextTimeoutEnabled, o.WriteTimeout, o.ReadTimeout = true, dropTimeout, dropTimeout
			o.MaxRetries, o.Limiter = 0, nil // these failures say nothing about the server
		})
		ctx = expired{context.WithoutCancel(ctx)}
		single, pipelined := idleConns(server)
		for range max(single, pipelined) {
			if single, pipelined = idleConns(server); single > 0 {
				c.Ping(ctx)
			}
			if pipe := c.Pipeline(); pipelined > 0 {
				pipe.Ping(ctx)
				_, _ = pipe.Exec(ctx) // meant to fail
			}
		}
		return nil
	})
}

// idleConns returns the number of idle connections in each of server's pools.
func idleConns(server *redis.Client) (single, pipelined int) {
	pool := server.PoolStats()
	if pool.PipelineStats != nil {
		pipelined = int(pool.PipelineStats.IdleConns)
	}
	return int(pool.IdleConns), pipelined
}

// An expired context reports a deadline in the past, but is not done. So the pool still
// provides a connection.
type expired struct{ context.Context }

func (expired) Deadline() (time.Time, bool) { return time.Unix(1, 0), true }
