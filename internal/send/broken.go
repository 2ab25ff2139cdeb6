package send

import (
	"time"

	"github.com/warlock-go/warlock/internal/driver"
)

// This file finds closed and read-only connections for check.go. Both are called broken.
//
// Under TLS, go-redis learns that a connection is closed only from the command that fails on it.
// The error depends on the transport and on hooks. So a connection counts as closed if a flight has
// had no reply, and go-redis has discarded a connection meanwhile.

const (
	// maxBreaks bounds how often a request is sent again because its connection was broken. Twice is
	// usually enough, but the other pool may be closed too, and a sweep misses connections in use.
	maxBreaks = 4

	// If all of them were closed, new connections are too. Nothing is then resent for resendPause.
	resendPause = time.Second
)

// breaks is what a node knows about its broken connections.
type breaks struct {
	inARow   int       // how many flights have had one since the last that had none
	pausedAt time.Time // see resendPause

	main, pipeline discards
}

// discards follows how many connections of a pool go-redis has discarded. Only flights that fail
// look, so the first may take an older one for its own. That costs a request.
type discards struct {
	count     uint32
	noticedAt time.Time // when a flight found that count changed
}

// anySince reports whether pool has discarded a connection since t.
func (d *discards) anySince(pool driver.Pool, t time.Time) bool {
	if pool.Discarded != d.count {
		*d = discards{count: pool.Discarded, noticedAt: time.Now()}
	}
	return !d.noticedAt.Before(t)
}

// findClosed returns which pool's connection was closed under f, which has had no reply but err.
// That need not be its own pool: a wrapper may use either, and so may go-redis.
func (f *flight) findClosed(err error) driver.Symptom {
	n := f.queue.node
	n.client.mu.Lock()
	defer n.client.mu.Unlock()
	if f.lost || n.server == nil {
		return driver.NoSymptom
	}
	b, pools := &n.breaks, n.server.Pools()
	inMain := b.main.anySince(pools.Main, f.sent)
	inPipeline := b.pipeline.anySince(pools.Pipeline, f.sent)
	if !inMain && !inPipeline {
		return driver.NoSymptom
	}
	if f.breaks == maxBreaks {
		b.pausedAt = time.Now()
	}
	switch {
	case driver.IsTimeout(err) || time.Since(b.pausedAt).Abs() < resendPause:
		n.suspectLocked(f)
		return driver.NoSymptom
	case inMain && (f.pool == driver.MainPool || !inPipeline):
		return driver.ClosedMain
	}
	return driver.ClosedPipeline
}

// symptomOf returns how the connection of f was broken, if a request has ended with err.
func (f *flight) symptomOf(err error) driver.Symptom {
	switch {
	case err == nil:
		return driver.NoSymptom
	case f.client().IsReadOnly(err):
		return driver.ReadOnly
	case driver.IsConnFailure(err):
		return f.closed
	}
	return driver.NoSymptom
}

// countBreaksLocked records what the results of f say about its connection.
func (f *flight) countBreaksLocked(results []driver.Result) {
	n := f.queue.node
	before := n.breaks.inARow
	n.breaks.inARow = 0
	for i, result := range results {
		broken := f.symptomOf(result.Err)
		if broken != driver.NoSymptom {
			n.breaks.inARow = before + 1
		}
		if broken == driver.ReadOnly {
			n.readOnly.writers[f.items[i].requests[0].Script] = true
		}
	}
}

// holdLocked has r wait for the end of a check for s.
func (n *node) holdLocked(r *request, s driver.Symptom) {
	c := &n.checks[s]
	r.flight = nil
	c.held = append(c.held, r)
	if c.timer == nil {
		c.timer = time.AfterFunc(n.checkBrokenLocked(s, r.key()), func() { n.onCheckDue(s) })
	}
}

// onCheckDue starts another check for the requests that are still held.
func (n *node) onCheckDue(s driver.Symptom) {
	n.client.mu.Lock()
	defer n.client.mu.Unlock()
	for _, r := range n.checks[s].takeHeld() {
		if !r.finished {
			n.holdLocked(r, s)
		}
	}
}

// checkBrokenLocked starts a check for s if one is due, and returns when the next is.
func (n *node) checkBrokenLocked(s driver.Symptom, key string) (next time.Duration) {
	switch isRunning := n.checks[s].running > 0; {
	case s == driver.ReadOnly && (!isRunning || n.readOnly.rejection() != nil):
		return n.checkIfDueLocked(s, key, minCheckInterval)
	case !isRunning:
		n.checkIfDueLocked(s, key, 0) // it does not dial
	}
	return n.checkIfDueLocked(s, key, maxCheckInterval)
}
