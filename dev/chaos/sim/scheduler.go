package sim

import (
	"container/heap"
	"sync"
	"testing/synctest"
	"time"
)

// A scheduler runs events one at a time, in time order, on one goroutine of the
// bubble. Bubble time advances only when all goroutines are blocked, so an
// event's consequences finish before the next event. Between events of the same
// instant, the scheduler waits for that explicitly.
type scheduler struct {
	wake chan struct{} // signals a new earliest event

	mu     sync.Mutex // guards the fields below
	events events
	count  int // number of events scheduled so far
}

// An event is something to do at a time.
type event struct {
	at     time.Time
	number int // breaks ties: the lower runs first
	do     func()
}

func newScheduler() *scheduler { return &scheduler{wake: make(chan struct{}, 1)} }

// at schedules do to run at t.
func (s *scheduler) at(t time.Time, do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count++
	heap.Push(&s.events, &event{at: t, number: s.count, do: do})
	if s.events[0].number == s.count {
		select {
		case s.wake <- struct{}{}:
		default:
		}
	}
}

// after schedules do to run after d.
func (s *scheduler) after(d time.Duration, do func()) { s.at(time.Now().Add(d), do) }

// run runs events until stop is closed.
func (s *scheduler) run(stop <-chan struct{}) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		e, next := s.take()
		if e != nil {
			e.do()
			if next == 0 {
				synctest.Wait()
			}
			continue
		}
		timer.Reset(next)
		select {
		case <-timer.C:
		case <-s.wake:
		case <-stop:
			return
		}
	}
}

// idle is how long the scheduler sleeps when it has no events.
const idle = time.Hour

// take removes and returns a due event, or nil. next is the time until the
// following event.
func (s *scheduler) take() (e *event, next time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if len(s.events) > 0 && !s.events[0].at.After(now) {
		e = heap.Pop(&s.events).(*event)
	}
	if len(s.events) == 0 {
		return e, idle
	}
	return e, max(0, s.events[0].at.Sub(now))
}

// events is a heap by time.
type events []*event

func (e events) Len() int      { return len(e) }
func (e events) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e events) Less(i, j int) bool {
	if !e[i].at.Equal(e[j].at) {
		return e[i].at.Before(e[j].at)
	}
	return e[i].number < e[j].number
}
func (e *events) Push(x any) { *e = append(*e, x.(*event)) }
func (e *events) Pop() any {
	last := len(*e) - 1
	x := (*e)[last]
	(*e)[last] = nil
	*e = (*e)[:last]
	return x
}
