package lease

import (
	"container/heap"
	"sync"
	"time"

	"github.com/jonboulle/clockwork"
)

// TimerQueue are many timers in one. Those that are due together ring one after
// another on one goroutine. Timers of the runtime would each start a goroutine:
// on a busy machine, most of 100 000 leases were lost for that.
// A function that an alarm calls must not block. The methods of Alarms, and of
// its timers, may be called concurrently.
type TimerQueue struct {
	clock clockwork.Clock

	mu      sync.Mutex      // guards the following, and each alarm; not held while one rings
	set     alarmHeap       // the alarms that are set
	timer   clockwork.Timer // calls ring; nil: no alarm was ever set
	armedAt time.Time       // for when the timer is armed; zero: it is not armed
	ringing bool            // ring runs, and arms the timer when it ends
}

// An alarm is one of several timers.
type alarm struct {
	alarms *TimerQueue
	ring   func()
	at     time.Time // when it is due
	index  int       // in the heap; -1: the alarm is not set
}

// NewTimerQueue returns Alarms that go by clock. None is set.
func NewTimerQueue(clock clockwork.Clock) *TimerQueue { return &TimerQueue{clock: clock} }

// AfterFunc sets an alarm that calls f after d.
func (a *TimerQueue) AfterFunc(d time.Duration, f func()) clockwork.Timer {
	al := &alarm{alarms: a, ring: f, index: -1}
	al.Reset(d)
	return al
}

// Reset sets the alarm to ring after d. It reports whether the alarm was set.
func (al *alarm) Reset(d time.Duration) bool {
	a := al.alarms
	a.mu.Lock()
	defer a.mu.Unlock()
	at := a.clock.Now().Add(d)
	if a.armedAt.IsZero() || at.Before(a.armedAt) {
		a.armLocked(at) // first, so that a panic of the clock changes nothing
	}
	was := al.index >= 0
	if al.at = at; was {
		heap.Fix(&a.set, al.index)
	} else {
		heap.Push(&a.set, al)
	}
	return was
}

// Stop unsets the alarm, and reports whether it was set. If it was not, it may
// be about to ring. Stop leaves the timer armed, so ring may find nothing due.
// To arm the timer anew takes a system call: about 10 % of the time of a short
// hold.
func (al *alarm) Stop() bool {
	a := al.alarms
	a.mu.Lock()
	defer a.mu.Unlock()
	if al.index < 0 {
		return false
	}
	heap.Remove(&a.set, al.index)
	return true
}

// Chan returns nil: an alarm calls a function.
func (al *alarm) Chan() <-chan time.Time { return nil }

// armLocked arms the timer for at.
func (a *TimerQueue) armLocked(at time.Time) {
	d := at.Sub(a.clock.Now())
	if a.timer == nil {
		a.timer = a.clock.AfterFunc(d, a.ring)
	} else {
		a.timer.Reset(d)
	}
	a.armedAt = at
}

// ring rings the alarms that are due, until none is.
func (a *TimerQueue) ring() {
	if !a.startRinging() { // the other call rings all that are due
		return
	}
	for al := a.nextDue(); al != nil; al = a.nextDue() {
		al.ring()
	}
}

// startRinging reports whether the caller is the only goroutine that rings.
func (a *TimerQueue) startRinging() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	first := !a.ringing
	a.ringing = true
	return first
}

// nextDue removes and returns an alarm that is due. If there is none, it ends
// the ringing, arms the timer and returns nil.
func (a *TimerQueue) nextDue() *alarm {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.set) > 0 && !a.set[0].at.After(a.clock.Now()) {
		return heap.Pop(&a.set).(*alarm)
	}
	a.ringing = false
	a.armedAt = time.Time{}
	if len(a.set) > 0 {
		a.armLocked(a.set[0].at)
	}
	return nil
}

// An alarmHeap has the alarm that is due first at index 0.
type alarmHeap []*alarm

func (h alarmHeap) Len() int           { return len(h) }
func (h alarmHeap) Less(i, j int) bool { return h[i].at.Before(h[j].at) }

func (h alarmHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *alarmHeap) Push(x any) {
	al := x.(*alarm)
	al.index = len(*h)
	*h = append(*h, al)
}

func (h *alarmHeap) Pop() any {
	last := len(*h) - 1
	al := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	al.index = -1
	return al
}
