package send

import (
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/driver"
)

// This file finds closed and read-only connections for sweep.go. Both are called broken.

const (
	// maxBreaks bounds how often a request is sent again because its connection was closed. Twice is
	// usually enough, but the other pool may be closed too, and a sweep misses connections in use.
	maxBreaks = 4

	// If all of them were closed, new connections are too. Nothing is then resent for resendPause.
	resendPause = time.Second

	// A request that is sent this soon after a sweep starts another only if it has had maxBreaks.
	minSweepInterval = 100 * time.Millisecond
)

// breaks is what a node knows about its broken connections.
type breaks struct {
	inARow   int       // how many flights have had one since the last that had none
	pausedAt time.Time // see resendPause
	discards driver.Discards
}

// findClosed returns which pool's connection was closed under f, which has had no reply but err.
func (f *flight) findClosed(err error) driver.Symptom {
	n := f.queue.node
	n.client.mu.Lock()
	defer n.client.mu.Unlock()
	if f.lost || n.server == nil {
		return driver.NoSymptom
	}
	b := &n.breaks
	closed := b.discards.Blame(n.server.Pools(), f.pool, f.sent)
	if closed == driver.NoSymptom {
		return closed
	}
	if f.breaks == maxBreaks {
		b.pausedAt = time.Now()
	}
	if driver.IsTimeout(err) || time.Since(b.pausedAt).Abs() < resendPause {
		n.suspectLocked(f)
		return driver.NoSymptom
	}
	return closed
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
	isRejected := func(r driver.Result) bool { return f.symptomOf(r.Err) == driver.ReadOnly }
	f.readOnly = slices.ContainsFunc(results, isRejected) && f.blamesServerLocked()
	before := n.breaks.inARow
	n.breaks.inARow = 0
	for i, result := range results {
		if f.symptomOf(result.Err) != driver.NoSymptom {
			n.breaks.inARow = before + 1
		}
		f.noteWriteLocked(f.items[i].requests[0], result)
	}
}
