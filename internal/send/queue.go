package send

import (
	"slices"
	"time"
)

// A queue holds the requests for one server that may share a batch. direct.mu guards its fields.
//
// Requests wait until fewer than softLimit batches are in flight, and about as many requests are
// waiting as are in flight. Batches thus grow with the load, and the server works on one half of
// the requests while the client prepares the other. This is a variant of Nagle's algorithm (RFC
// 896). After maxBatchDelay they are due in any case, so a slow or dead connection does not block
// them.
type queue struct {
	node  *node
	class waitClass

	lanes [laneCount][]*request
	due   bool        // they wait only for the limits
	dueAt time.Time   // when timer fires
	timer *time.Timer // sets due; nil if the queue is empty

	// These count the flights that are not lost.
	flights, pipelines int
	batches, batched   int // the flights that make others wait for a batch, and their requests

	pace    pace
	credits map[*MultiKey]int64 // see skipCost
}

// A queue has a lane for each Priority, from the highest to the lowest.
const laneCount = renewal + 1

// Redis replies at once to all the commands that it read together. A few large
// batches leave it idle while the client builds the next, and many small ones
// cost both sides more system calls. These limits kept both sides busiest with
// 256 goroutines on two cores (the "keys" case in dev/bench).
const (
	softLimit     = 4                // batches in flight at which requests start to wait
	maxMultiKey   = 64               // requests per MultiKey call
	maxBatch      = 2 * maxMultiKey  // requests per batch, below the soft limit
	maxLateBatch  = 8 * maxMultiKey  // at the soft limit, where few connections are left
	maxGroupBatch = 16 * maxMultiKey // for requests that came together, or that have a WAIT

	maxBatchDelay = 10 * time.Millisecond

	// For a distant server, the delay is a round trip over this. That spreads the pipelines out.
	batchesPerRoundTrip = 6
)

func (q *queue) laneOf(r *request) *[]*request { return &q.lanes[renewal-r.Priority] }

// countLocked counts the queued requests up to the given priority.
func (q *queue) countLocked(highest Priority) (n int) {
	for _, lane := range q.lanes[renewal-highest:] {
		n += len(lane)
	}
	return n
}

func (q *queue) lenLocked() int { return q.countLocked(renewal) }

// callersLocked leaves out the renewals, which join a batch but do not start one before they are
// due.
func (q *queue) callersLocked() int { return q.countLocked(Urgent) }

// submitLocked sends the new request r at once, or queues it for at most delay and the limits.
func (q *queue) submitLocked(r *request, delay time.Duration) {
	if q.maySkipLocked(r) {
		q.startLocked(newSingleFlight(r))
	} else {
		q.pushLocked(r)
		if len(*q.laneOf(r)) == 1 || r.callback != nil {
			batchDelay := max(q.node.direct.maxDelay, q.pace.roundTrip()/batchesPerRoundTrip)
			q.dueWithinLocked(min(delay, batchDelay))
		}
	}
	q.node.advanceLocked()
}

// maySkipLocked reports whether r need not queue.
func (q *queue) maySkipLocked(r *request) bool {
	inOrder := r.pipeline != nil || q.pace.state != keepingUp
	if r.Bulk || r.ReplicaWait != nil || inOrder && q.callersLocked() > 0 {
		return false
	}
	return (r.isUrgent() || q.pace.admits(r, 0)) && q.node.mainHasRoomLocked(r)
}

func (q *queue) pushLocked(r *request) {
	lane := q.laneOf(r)
	*lane = append(*lane, r)
	r.queue = q
}

// pushFrontLocked queues a request that has had its turn before.
func (q *queue) pushFrontLocked(r *request) {
	lane := q.laneOf(r)
	*lane = slices.Insert(*lane, 0, r)
	r.queue = q
	q.due = true
}

// removeLocked removes r, which is usually near one end of its lane.
func (q *queue) removeLocked(r *request) {
	r.queue = nil
	lane := q.laneOf(r)
	for i, j := 0, len(*lane)-1; ; i, j = i+1, j-1 {
		switch r {
		case (*lane)[j]:
			*lane = slices.Delete(*lane, j, j+1)
			return
		case (*lane)[i]:
			copy((*lane)[1:], (*lane)[:i])
			(*lane)[0] = nil
			*lane = (*lane)[1:]
			return
		}
	}
}

// dueWithinLocked makes the queued requests due after at most d.
func (q *queue) dueWithinLocked(d time.Duration) {
	switch at := time.Now().Add(d); {
	case d <= 0:
		q.due = true
	case q.timer == nil:
		q.dueAt = at
		q.timer = time.AfterFunc(d, q.onDue)
	case at.Before(q.dueAt):
		q.dueAt = at
		q.timer.Reset(d)
	}
}

func (q *queue) onDue() {
	q.node.direct.mu.Lock()
	defer q.node.direct.mu.Unlock()
	q.due = true
	q.node.advanceLocked()
}

// advanceLocked starts flights for as long as requests are ready and the limits allow.
func (q *queue) advanceLocked() {
	for q.isReadyLocked() {
		first := q.nextLocked(0)
		if first == nil {
			break
		}
		pool, ok := q.poolForLocked(first)
		if !ok {
			break
		}
		batch := q.takeLocked(first, pool)
		q.startLocked(&flight{pool: pool, requests: batch, items: q.packLocked(batch)})
	}
	if q.lenLocked() == 0 {
		q.due = false
		q.lanes = [laneCount][]*request{}
		if q.timer != nil {
			q.timer.Stop()
			q.timer = nil
		}
	}
}

// isReadyLocked reports whether to stop waiting for a larger batch. The slack lets each of the
// first softLimit requests go alone.
func (q *queue) isReadyLocked() bool {
	n := q.callersLocked()
	enough := n > 0 && q.batched-n < softLimit-1 || q.lenLocked() >= maxBatch
	return q.due || enough && q.batches < softLimit
}

func (q *queue) batchSizeLocked(first *request, pool poolKind) int {
	switch {
	case first.alone || pool == mainPool && q.mergeKeyLocked(first).multiKey == nil:
		return 1
	case pool == mainPool:
		return maxMultiKey
	case first.grouped || first.ReplicaWait != nil:
		return maxGroupBatch
	case q.batches >= softLimit:
		return maxLateBatch
	}
	return maxBatch
}

// deadlineGrace lets a caller give up first, which needs neither a log line nor a retry.
const deadlineGrace = 100 * time.Millisecond

// nextLocked returns the next request to send, or nil if there is none or the server is behind.
// taken is how many ordinary requests are about to be sent.
func (q *queue) nextLocked(taken int) *request {
	for i := range q.lanes {
		if r := q.nextOfLocked(i, taken); r != nil {
			return q.preferLocked(r)
		}
	}
	return nil
}

// preferLocked returns the request that gets the turn of r. While the server is behind, that goes
// to a High request, or to a ballot that other servers have been sent, if its reply would be in
// time. Only the newest requests are considered.
func (q *queue) preferLocked(r *request) *request {
	if q.pace.state != behind || r.Priority != Normal {
		return r
	}
	for _, lane := range q.lanes[renewal-High:] {
		for _, other := range slices.Backward(lane[max(0, len(lane)-maxBatch):]) {
			if other.outranks(r) && other.isWantedLocked() && q.pace.repliesBy(other.Deadline) {
				r = other
			}
		}
		if r.Sent == nil { // no Normal request outranks it
			break
		}
	}
	return r
}

// nextOfLocked is nextLocked for one lane.
//
// If the oldest has too little time left, the newest may still have enough. One is always sent, so
// that an old estimate cannot keep a healthy server idle. The others wait rather than fail, because
// callers that retry at once would add to the load on the CPU.
func (q *queue) nextOfLocked(i, taken int) *request {
	for lane := q.lanes[i]; len(lane) > 0; lane = q.lanes[i] {
		switch oldest, newest := lane[0], lane[len(lane)-1]; {
		case !oldest.isWantedLocked():
			oldest.dropLocked()
		case oldest.isUrgent() || q.pace.admits(oldest, taken):
			return oldest
		case !oldest.Deadline.IsZero() && time.Since(oldest.Deadline) > deadlineGrace:
			oldest.finishLocked(Result{Err: ErrBehind})
		case q.pace.inFlight+taken == 0 || q.pace.admits(newest, taken):
			return newest
		default:
			return nil
		}
	}
	return nil
}

// takeLocked removes and returns a batch that begins with r. For the main pool, that must merge
// into one command.
func (q *queue) takeLocked(r *request, pool poolKind) []*request {
	size := q.batchSizeLocked(r, pool)
	batch := make([]*request, 0, min(size, q.lenLocked()))
	for ordinary := 0; ; {
		q.removeLocked(r)
		batch = append(batch, r)
		if !r.isUrgent() {
			ordinary++
		}
		r = q.nextLocked(ordinary)
		if r == nil || r.alone || len(batch) == size ||
			pool == mainPool && q.mergeKeyLocked(r) != q.mergeKeyLocked(batch[0]) {
			return batch
		}
	}
}
