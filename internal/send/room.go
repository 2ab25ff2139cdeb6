package send

import (
	"math"
	"sync"
	"time"
)

// A call that hangs keeps its connection until the client's ReadTimeout. When connections go
// silent, the program's commands soon fill the main pool that way. Locks then depend on the pool
// for pipelines, and two rules keep that usable:
//
//  1. If replies stop, queued commands leave its last few connections alone until it is checked.
//  2. After a sweep, a pipeline waits for room if both pools are full. go-redis would queue it for
//     the main pool, behind everything that hangs.
//
// Redis may only be slow, and the pools only busy, so neither rule holds anything back for long.

// These are for rule 1.
const (
	reservedConns = 3
	maxSilent     = 2 // pipelines that may start after any reply

	// A check of a nearby server takes less than minHold and holdRoundTrips round trips. The rule
	// does not apply to one that is farther away than maxHoldLatency.
	minHold        = 100 * time.Millisecond
	holdRoundTrips = 6
	maxHoldLatency = 60 * time.Millisecond
)

// Under rule 2, pipelines start startInterval apart, so that each is counted before the next. One
// starts after maxStartInterval in any case.
//
// go-redis stops counting a failed connection a moment before another can take its place. A request
// that looks for room just then queues for the main pool, and depends on its next copy. On a real
// clock that is rare. In virtual time the two would always coincide if startInterval divided
// minPingTimeout - sweepTime, which is the usual time from onSweep to the failure of the PINGs.
const (
	startInterval    = 950 * time.Microsecond
	maxStartInterval = 2 * minPingTimeout
)

// A pipelineRoom applies both rules to one server. It does not count pipelines with a WAIT, whose
// delay says nothing about their connections.
type pipelineRoom struct {
	check *poolCheck // which contains it

	mu       sync.Mutex // guards the fields below
	inFlight int
	silent   int // pipelines that have begun since the last reply or sweep

	// For rule 1. A reply or a sweep clears them.
	heldSince time.Time
	held      map[*nodeQueue]bool
	reopened  chan struct{} // for reportHold; nil unless that is running

	// For rule 2.
	sweptAt   time.Time
	lastStart time.Time
}

func (r *pipelineRoom) begin() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inFlight++
	r.silent++
}

func (r *pipelineRoom) end(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inFlight--
	if !IsUnanswered(err) {
		r.reopenLocked()
	}
}

func (r *pipelineRoom) onSweep() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sweptAt = time.Now()
	r.lastStart = r.sweptAt.Add(-startInterval)
	r.reopenLocked()
}

func (r *pipelineRoom) reopenLocked() {
	r.silent = 0
	r.heldSince = time.Time{}
	for q := range r.held {
		go q.resume()
	}
	r.held = nil
	if r.reopened != nil {
		close(r.reopened)
		r.reopened = nil
	}
}

// batchesFor returns how many batches q may start now. key is one that the server has.
func (r *pipelineRoom) batchesFor(q *nodeQueue, key string) int {
	size := pipelinePoolSize(r.check.server.Options())
	latency := q.direct.lastLatency()
	r.mu.Lock()
	defer r.mu.Unlock()
	free := max(size-reservedConns-r.inFlight, maxSilent-r.silent)
	switch {
	case size < 2*reservedConns || latency > maxHoldLatency:
		return r.startsLocked(math.MaxInt)
	case free > 0:
		return r.startsLocked(free)
	case r.heldSince.IsZero():
		r.heldSince = time.Now()
		r.held = make(map[*nodeQueue]bool)
		r.reopened = make(chan struct{})
		go r.reportHold(q.direct.keyOnServer(key), 2*latency+settleTime, r.reopened)
	case time.Since(r.heldSince).Abs() >= minHold+holdRoundTrips*latency:
		return r.startsLocked(math.MaxInt)
	}
	r.held[q] = true
	return 0
}

// reportHold has the pool checked if the pipelines in flight get no reply within overdueAfter. They
// would report themselves only after the hold has ended.
func (r *pipelineRoom) reportHold(key string, overdueAfter time.Duration, reopened chan struct{}) {
	call := &overdueCall{sent: time.Now(), key: key, resend: make(chan struct{})}
	if closedWithin(reopened, overdueAfter) {
		return
	}
	r.check.add(call)
	defer r.check.remove(call)
	r.check.runIfDue(call, defaultOverdueAfter)
	closedWithin(reopened, maxCheckInterval)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reopened == reopened { // a later synctest bubble could not close it
		r.reopened = nil
	}
}

func closedWithin(c <-chan struct{}, d time.Duration) bool {
	select {
	case <-c:
		return true
	case <-time.After(d):
		return false
	}
}

// mayStart reports whether rule 2 lets one pipeline start now.
func (r *pipelineRoom) mayStart() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.startsLocked(1) > 0
}

// startsLocked returns how many of n pipelines rule 2 lets start now. It applies while the sweep's
// PINGs or our own pipelines fill the pool. If the program's pipelines fill it, ours queue in
// go-redis as usual.
func (r *pipelineRoom) startsLocked(n int) int {
	if r.sweptAt.IsZero() {
		return n
	}
	server := r.check.server
	age := time.Since(r.sweptAt).Abs()
	ours := age < minPingTimeout ||
		age < abandonedTimeout && r.inFlight >= pipelinePoolSize(server.Options())
	if !ours || !mainPoolExhausted(server) {
		return n
	}
	since := time.Since(r.lastStart).Abs()
	if since < startInterval || since < maxStartInterval && !hasRoom(server) {
		return 0
	}
	r.lastStart = time.Now()
	return 1
}

func (r *pipelineRoom) unused() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.inFlight == 0
}
