package send

import (
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/guard"
	"github.com/warlock-go/warlock/internal/pace"
)

// A dial or a login may hang while open connections work, and go-redis keeps a command waiting for
// its own dial even if another connection becomes idle. So a request takes an idle connection of
// either pool, or waits in its queue for the first one that is free. Meanwhile a PING dials.
//
// That may cost a round trip, so a request does its own dial if it has no connection to wait for.
// So does one that has failed, because the idle connections may be as bad, and a burst that has no
// time to lose.

const (
	// A dial is quick if it takes no more round trips than TCP, TLS, a login and a PING need.
	quickDialTrips = 8

	// With longer round trips than this, a dial takes seconds.
	slowDialTrip = 500 * time.Millisecond

	// While dials are slow, locks that use this many connections leave the program room to grow.
	minMainConns = 4

	// dialMemory is how long a failed dial or an idle connection gives reason to expect another.
	dialMemory = defaultOverdueAfter

	// A batch waits this long for a dial, which is enough nearby, before it is sent in pieces.
	dialHeadStart = maxBatchDelay

	// Beside other batches, a PING starts this late. So it does not take the connection that one of
	// them counts on, and does not outlive the calls in a bubble without delays.
	pingDelay = time.Millisecond
)

// An access is what a flight would find in a pool.
type access int

const (
	noRoom   access = iota // it must not start
	mustDial               // the pool has no idle connection
	idleConn               // it has one, or that is out of sight
)

// A dialState is what a node knows about getting a connection.
type dialState struct {
	ahead    int       // how many PINGs are dialing
	since    time.Time // when that count was last 0
	failedAt time.Time // when one of them last ended quickly, and left no idle connection
	reusedAt time.Time // when a flight last found an idle connection
	growing  bool      // a PING is dialing for the main pool, which ahead does not count
}

// accessLocked returns what a flight would find in pool, which has room and the given state.
func (n *node) accessLocked(pool driver.PoolKind, state driver.Pool) access {
	if n.idleLocked(pool, state) > 0 {
		return idleConn
	}
	return mustDial
}

// idleLocked returns how many idle connections of pool no flight counts on.
func (n *node) idleLocked(pool driver.PoolKind, state driver.Pool) int {
	idle := state.Idle
	for _, f := range n.flights {
		if f.pool == pool && !f.begun { // it has yet to take its connection
			idle--
		}
	}
	return idle
}

// mustLeaveConnsLocked reports whether the other open connections of the main pool are left to the
// program, whose commands would otherwise wait for a slow dial.
func (q *queue) mustLeaveConnsLocked(state driver.Pool) bool {
	n := q.node
	isFar := q.pace.RoundTrip(n.lastUse) > slowDialTrip // lastUse saves reading the clock
	if n.dialing.ahead == 0 && !isFar {
		return false
	}
	used := 0
	for _, f := range n.flights {
		if f.pool == driver.MainPool && f.found == idleConn && !f.lost {
			used++
		}
	}
	idle := n.idleLocked(driver.MainPool, state)
	areDialsSlow := isFar || time.Since(n.dialing.since) > quickDialTrips*q.pace.Latency()
	switch {
	case used == 0:
		return false // locks may always have one
	case n.dialing.ahead > 0 && 2*used >= state.Open:
		return true // dials may hang, so locks get only half
	case !areDialsSlow || idle <= 0:
		return false
	case used < minMainConns:
		// Logins that hang count as open, so half could be all that work. Leave the last one, unless
		// locks have only one, or each takes long to serve a call.
		return idle == 1 && used > 1 && !isFar
	}
	// The program keeps enough for its need to double. It has all that is neither idle nor ours.
	return idle <= max(1, state.InUse+state.Idle-idle-n.connections.singles)
}

// mayDialLocked reports whether r may wait for a dial of its own. other is its access to the other
// pool. If dials fail quickly, go-redis lets a pipeline use the main pool, or r must report that.
func (q *queue) mayDialLocked(r *request, other access) bool {
	d := &q.node.dialing
	hasFailed := r.breaks > 0 || r.retries > 0 || len(r.lostFlights) > 0
	cannotWait := r.Lane == renewal && r.overdueAfter() < dialMemory // its lease is that short

	// A slow server keeps connections busy for longer, and makes dials slow too.
	expectsConn := time.Since(d.reusedAt).Abs() < dialMemory+2*q.pace.Latency()
	hasNoOther := other != idleConn && (cannotWait || !expectsConn)
	dialsFail := time.Since(d.failedAt).Abs() < dialMemory
	return hasFailed || hasNoOther || dialsFail
}

// isRushedLocked reports whether r begins a burst that dials for itself. The open connections could
// not serve that in time, and if a PING's dial failed, it would be too late for another.
func (q *queue) isRushedLocked(r *request) bool {
	d := &q.node.dialing
	isPingAhead := d.ahead > 0 && time.Since(d.since) > dialHeadStart
	if isPingAhead || q.lenLocked() < requestsPerRead {
		return false
	}
	pools := q.node.server.Pools()
	oneByOne := q.lenLocked() / max(1, pools.Main.Open/2) // round trips over half of the main pool
	trips := min(oneByOne, 2*quickDialTrips)
	return pools.Pipeline.Open == 0 && r.timeLeft() < time.Duration(trips)*q.pace.Base()
}

// mayDialAloneLocked is mayDialLocked for the main pool, where a dial holds up only one request.
// That is how the pool grows, so a few may dial at once, until one of them is slow.
func (q *queue) mayDialAloneLocked(r *request, pipelined access) bool {
	n := q.node
	if q.mayDialLocked(r, pipelined) || n.client.CannotPipeline() || n.client.Describe().Wrapped {
		return true
	}
	dials := 0
	for _, f := range n.flights {
		if f.found == mustDial && !f.lost {
			dials++
			if dials == softLimit || time.Since(f.sent) > q.quickDialLocked() {
				return false
			}
		}
	}
	return pipelined != idleConn && n.dialing.ahead == 0
}

// quickDialLocked returns how long a quick dial may take.
func (q *queue) quickDialLocked() time.Duration { return quickDialTrips*q.pace.Base() + pace.Slack }

// dialAheadLocked has a PING dial for each batch that is waiting in q. The first begins with r.
func (q *queue) dialAheadLocked(r *request) {
	n := q.node
	size := q.batchSizeLocked(r, driver.PipelinePool)
	for n.dialing.ahead*size < q.lenLocked() && q.pipelineAccessLocked(r) == mustDial {
		if n.dialing.ahead == 0 {
			n.dialing.since = time.Now()
		}
		quickUntil := time.Now().Add(q.quickDialLocked())
		if n.server.Pools().Pipeline.Idle == 0 && q.pipelines == 0 {
			go n.dial(quickUntil)
		} else {
			time.AfterFunc(pingDelay, func() { n.dial(quickUntil) })
		}
		n.dialing.ahead++
	}
}

// awaitsDialAheadLocked reports whether r stays queued while PINGs dial, although it has the given
// access to the main pool.
func (q *queue) awaitsDialAheadLocked(r *request, single access) bool {
	d := &q.node.dialing
	return d.ahead > 0 &&
		(time.Since(d.since) < dialHeadStart || single == mustDial && !q.mayDialLocked(r, noRoom))
}

// dial adds a connection to the pool for pipelines. It is quick if it ends by the given time.
func (n *node) dial(quickUntil time.Time) {
	defer time.AfterFunc(dialHeadStart, n.advance).Stop()
	n.ping(driver.PipelinePool, func() {
		n.dialing.ahead--
		pool := n.server.Pools().Pipeline // the PING may have used the main pool instead
		if n.accessLocked(driver.PipelinePool, pool) == mustDial && time.Now().Before(quickUntil) {
			n.dialing.failedAt = time.Now()
		}
	})
}

// growLocked has a PING add a connection to the main pool, in which a request has found none.
// Otherwise locks would keep all of them busy, and leave every dial to the program.
func (n *node) growLocked() {
	isDialing := n.dialing.growing || n.dialing.ahead > 0
	if isDialing || n.connections.singles == 0 || n.server.Pools().Main.Idle > 0 {
		return
	}
	n.dialing.growing = true
	n.connections.singles++
	go n.ping(driver.MainPool, func() {
		n.dialing.growing = false
		n.connections.singles--
	})
}

// ping sends a PING in pool, and then calls done with Client.mu held.
func (n *node) ping(pool driver.PoolKind, done func()) {
	ctx, cancel := context.WithTimeout(context.Background(), maxFlightTime)
	defer cancel()
	guard.Finally(func() error {
		n.server.Dial(ctx, pool)
		return nil
	}, func(error) {
		n.client.mu.Lock()
		defer n.client.mu.Unlock()
		done()
		n.advanceLocked()
	})
}
