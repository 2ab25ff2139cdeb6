package lease

import (
	"container/heap"
	"sync"
	"time"

	"github.com/jonboulle/clockwork"
)

// A TimerQueue multiplexes many timers onto one. Callbacks that are due
// together run in order on one goroutine, and must not block. Runtime timers
// would start a goroutine each, which on a busy machine lost most of 100,000
// leases. The queue and its timers are safe for concurrent use.
type TimerQueue struct {
	clock clockwork.Clock

	mu      sync.Mutex // guards the fields below and all entries; released for callbacks
	pending timerHeap
	timer   clockwork.Timer // calls run; created on first use
	armedAt time.Time       // when timer fires, or zero if it is not armed
	running bool            // run is active, and rearms timer when it finishes
}

// A queuedTimer is one timer in a TimerQueue.
type queuedTimer struct {
	queue    *TimerQueue
	callback func()
	at       time.Time
	index    int // index in the heap, or -1 if not pending
}

// RealClock is the default clock. Unlike a fake one, it does not reveal its timers.
var RealClock = clockwork.NewRealClock()

// TimerDelay returns d as a delay for a timer of clock, and makes it positive for the real clock.
// In a synctest bubble, a timer that is already due runs on the caller's thread, and Go 1.26's race
// detector can crash if another runs meanwhile. Any other clock may never advance, so it keeps d.
func TimerDelay(clock Timers, d time.Duration) time.Duration {
	if clock == RealClock {
		return max(d, time.Nanosecond)
	}
	return d
}

// NewTimerQueue returns an empty TimerQueue that uses clock.
func NewTimerQueue(clock clockwork.Clock) *TimerQueue { return &TimerQueue{clock: clock} }

// AfterFunc returns a timer that calls f after d.
func (q *TimerQueue) AfterFunc(d time.Duration, f func()) clockwork.Timer {
	t := &queuedTimer{queue: q, callback: f, index: -1}
	t.Reset(d)
	return t
}

// Reset schedules the timer to fire after d, and reports whether it was pending.
func (t *queuedTimer) Reset(d time.Duration) bool {
	q := t.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	at := q.clock.Now().Add(d)
	if q.armedAt.IsZero() || at.Before(q.armedAt) {
		q.armLocked(at) // first, so that a panic in the clock changes nothing
	}
	wasPending := t.index >= 0
	t.at = at
	if wasPending {
		heap.Fix(&q.pending, t.index)
	} else {
		heap.Push(&q.pending, t)
	}
	return wasPending
}

// Stop cancels the timer and reports whether it was pending. If it was not, its
// callback may be about to run.
func (t *queuedTimer) Stop() bool {
	q := t.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if t.index < 0 {
		return false
	}
	heap.Remove(&q.pending, t.index)
	q.disarmIfEmptyLocked()
	return true
}

// disarmIfEmptyLocked stops the underlying timer if nothing needs it. A real one stays armed,
// because rearming it takes a system call, about 10% of the time of a short hold.
func (q *TimerQueue) disarmIfEmptyLocked() {
	if len(q.pending) == 0 && q.clock != RealClock {
		q.timer.Stop()
		q.armedAt = time.Time{}
	}
}

// Chan returns nil, as for any timer created by AfterFunc.
func (t *queuedTimer) Chan() <-chan time.Time { return nil }

func (q *TimerQueue) armLocked(at time.Time) {
	d := TimerDelay(q.clock, at.Sub(q.clock.Now()))
	if q.timer == nil {
		q.timer = q.clock.AfterFunc(d, q.run)
	} else {
		q.timer.Reset(d)
	}
	q.armedAt = at
}

// run calls the callbacks that are due, until none is left.
func (q *TimerQueue) run() {
	if !q.startRunning() { // another call is already draining the queue
		return
	}
	for t := q.nextDue(); t != nil; t = q.nextDue() {
		t.callback()
	}
}

// startRunning sets running, and reports whether it was clear before.
func (q *TimerQueue) startRunning() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	first := !q.running
	q.running = true
	return first
}

// nextDue removes and returns a timer that is due. If there is none, it clears
// running, rearms the underlying timer and returns nil.
func (q *TimerQueue) nextDue() *queuedTimer {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.pending) > 0 && !q.pending[0].at.After(q.clock.Now()) {
		return heap.Pop(&q.pending).(*queuedTimer)
	}
	q.running = false
	q.armedAt = time.Time{}
	if len(q.pending) > 0 {
		q.armLocked(q.pending[0].at)
	}
	return nil
}

// A timerHeap is a min-heap ordered by due time.
type timerHeap []*queuedTimer

func (h timerHeap) Len() int           { return len(h) }
func (h timerHeap) Less(i, j int) bool { return h[i].at.Before(h[j].at) }

func (h timerHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *timerHeap) Push(x any) {
	t := x.(*queuedTimer)
	t.index = len(*h)
	*h = append(*h, t)
}

func (h *timerHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	t.index = -1
	return t
}
