package warlocktest

import (
	"context"
	"sync"
	"time"

	"github.com/jonboulle/clockwork"
)

// timers tracks the locks' armed timers, because a fake clock exposes neither when
// its timers are due nor whether their functions have returned.
type timers struct {
	mu    sync.Mutex // guards armed and each timer; also held while the clock moves
	armed map[*timer]struct{}
}

// A trackedClock wraps a lock's clock, which is r's clock or a wrapper of it. It
// must be comparable: Acquire calls share timers if their clocks are equal.
type trackedClock struct {
	clockwork.Clock
	r   *Redis
	ttl time.Duration // the lock's TTL
}

// A timer is created by a trackedClock. A channel timer counts as armed until it
// is stopped, because the lock stops it after waking up.
type timer struct {
	clockwork.Timer
	clock trackedClock

	armedAt, due time.Time // when it was armed and when it fires, on the server's clock
	ownDue       time.Time // when it fires, on the lock's clock
	fired        int       // number of firings in the current Advance
	taskDone     func()    // completes the task that waits for a fired timer, or nil
}

func (c trackedClock) NewTimer(d time.Duration) clockwork.Timer {
	t := &timer{clock: c}
	t.arm(d, func() { t.Timer = c.Clock.NewTimer(d) })
	return t
}

func (c trackedClock) AfterFunc(d time.Duration, f func()) clockwork.Timer {
	t := &timer{clock: c}
	run := func() {
		defer c.r.work.begin()()
		t.fire()
		f()
	}
	t.arm(d, func() { t.Timer = c.Clock.AfterFunc(d, run) })
	return t
}

func (t *timer) Reset(d time.Duration) (active bool) {
	t.arm(d, func() { active = t.Timer.Reset(d) })
	return active
}

func (t *timer) Stop() bool {
	ts := &t.clock.r.timers
	ts.mu.Lock()
	defer ts.mu.Unlock()
	t.disarmLocked()
	return t.Timer.Stop()
}

// arm calls set, which arms the underlying timer for d, and records that.
func (t *timer) arm(d time.Duration, set func()) {
	ts := &t.clock.r.timers
	ts.mu.Lock()
	defer ts.mu.Unlock()
	t.disarmLocked()
	t.armedAt = t.clock.r.clock.Now()
	t.due = t.armedAt.Add(d)
	t.ownDue = t.clock.Now().Add(d)
	set()
	if ts.armed == nil {
		ts.armed = make(map[*timer]struct{})
	}
	ts.armed[t] = struct{}{}
}

// fire records that t's function has started.
func (t *timer) fire() {
	ts := &t.clock.r.timers
	ts.mu.Lock()
	defer ts.mu.Unlock()
	t.fired++
	if t.hasFiredLocked() { // otherwise it was armed again in the meantime
		t.disarmLocked()
	}
}

func (t *timer) hasFiredLocked() bool { return !t.clock.Now().Before(t.ownDue) }

func (t *timer) disarmLocked() {
	delete(t.clock.r.timers.armed, t)
	if t.taskDone != nil {
		t.taskDone()
		t.taskDone = nil
	}
}

// each calls f for every armed timer, with mu held.
func (ts *timers) each(f func(*timer)) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for t := range ts.armed {
		f(t)
	}
}

func (ts *timers) advance(clock *clockwork.FakeClock, d time.Duration) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	clock.Advance(d)
}

// hasNonLockTimers reports whether clock has timers that do not belong to a lock.
func (ts *timers) hasNonLockTimers(clock *clockwork.FakeClock) bool {
	own := 0
	ts.each(func(t *timer) {
		if t.clock.Clock == clock && !t.hasFiredLocked() {
			own++
		}
	})
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	return clock.BlockUntilContext(ended, own+1) == nil
}
