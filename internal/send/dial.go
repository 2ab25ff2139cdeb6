package send

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

// A dial or a login may hang while open connections work, and go-redis keeps a command waiting for
// its own dial even if another connection becomes idle. So a request takes an idle connection of
// either pool, or waits in its queue for the first one that is free. Meanwhile a PING dials.
//
// That may cost a round trip. So a request does its own dial if it has no connection to wait for,
// or if a dial has just been quick. So does one that has failed: the idle ones may be as bad.

const (
	// A dial is quick if it takes no more round trips than TCP, TLS, a login and a PING need.
	quickDialTrips = 8

	// dialMemory is how long a quick dial or an idle connection gives reason to expect another.
	dialMemory = defaultOverdueAfter
)

// An access is what a flight would find in a pool.
type access int

const (
	noRoom access = iota // the limits keep it out
	mustDial
	idleConn
)

// A dialState is what a node knows about getting a connection.
type dialState struct {
	pings    int       // that are dialing
	quickAt  time.Time // when one of them was last quick
	reusedAt time.Time // when a flight last found an idle connection
}

func isRecent(t time.Time) bool { return time.Since(t).Abs() < dialMemory }

// accessLocked returns what a flight would find in pool, which has room and the given state.
func (n *node) accessLocked(pool poolKind, state *redis.PoolStats) access {
	idle := int(state.IdleConns)
	for _, f := range n.flights {
		if f.pool == pool && !f.begun { // it has yet to take its connection
			idle--
		}
	}
	if idle > 0 {
		return idleConn
	}
	return mustDial
}

// hasItsShareLocked reports whether flights have half of the main pool's open connections, while
// dials may hang. The program must then find one too.
func (n *node) hasItsShareLocked(state *redis.PoolStats) bool {
	if n.dials.pings == 0 {
		return false
	}
	used := 0
	for _, f := range n.flights {
		if f.pool == mainPool && !f.dials && !f.lost {
			used++
		}
	}
	return used > 0 && 2*used >= int(state.TotalConns)
}

// mayDialLocked reports whether r may wait for a dial of its own. other is its access to the other
// pool.
func (n *node) mayDialLocked(r *request, other access) bool {
	hasFailed := r.disconnects > 0 || r.retries > 0 || len(r.lostFlights) > 0
	return hasFailed || isRecent(n.dials.quickAt) || other != idleConn && !isRecent(n.dials.reusedAt)
}

// mayDialAloneLocked is mayDialLocked for the main pool, where a dial holds up only one request.
// That is how the pool grows, so a few may dial at once, until one of them is slow.
func (q *queue) mayDialAloneLocked(r *request, pipelined access) bool {
	n := q.node
	if n.mayDialLocked(r, pipelined) || n.direct.cannotPipeline() || n.direct.Describe().Wrapped {
		return true
	}
	dialing := 0
	for _, f := range n.flights {
		if f.dials && !f.lost {
			dialing++
			if dialing == softLimit || time.Since(f.sent) > q.quickDialLocked() {
				return false
			}
		}
	}
	return pipelined != idleConn && n.dials.pings == 0
}

// quickDialLocked returns how long a quick dial may take.
func (q *queue) quickDialLocked() time.Duration { return quickDialTrips*q.pace.base + slowSlack }

// dialAheadLocked has a PING dial for each batch that is waiting in q. The first begins with r.
func (q *queue) dialAheadLocked(r *request) {
	n := q.node
	size := q.batchSizeLocked(r, pipelinePool)
	for n.dials.pings*size < q.lenLocked() && q.pipelineAccessLocked(r) == mustDial {
		n.dials.pings++
		n.connections.pings++
		go n.dial(time.Now().Add(q.quickDialLocked()))
	}
}

// dial adds a connection to the pool for pipelines. That is quick if it ends by the given time,
// even with an error: go-redis then lets pipelines use the main pool, or requests must report it.
func (n *node) dial(quickUntil time.Time) {
	ctx, cancel := context.WithTimeout(context.Background(), maxFlightTime)
	defer cancel()
	Finally(func() error {
		return ping(ctx, n.server, pipelinePool, func(*redis.Options) {})
	}, func(error) {
		n.direct.mu.Lock()
		defer n.direct.mu.Unlock()
		n.dials.pings--
		n.connections.pings--
		if time.Now().Before(quickUntil) {
			n.dials.quickAt = time.Now()
		}
		n.advanceLocked()
	})
}
