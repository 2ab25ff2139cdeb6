package sim

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jonboulle/clockwork"
)

// A clock is one process's clock, with its own offset and rate relative to the
// bubble's. While the process is paused, the clock is stopped: its time stands
// still, and due timers fire when it resumes.
type clock struct {
	start  time.Time // in bubble time
	offset time.Duration
	rate   float64 // relative to the bubble's clock

	stallAt atomic.Int64 // in Unix nanoseconds of bubble time; see stall

	mu      sync.Mutex // guards the fields below
	armed   int        // number of timers armed so far
	stopped time.Time  // when it was stopped, or zero while it runs
	due     []func()   // timers that came due while stopped, in order
}

// stall makes every goroutine that reads the clock at this instant let the others run first.
// The library reads it just before it ends a lease.
func (c *clock) stall() { c.stallAt.Store(time.Now().UnixNano()) }

// stallYields is enough for a request to pass all goroutines on its way to the network.
const stallYields = 10

func (c *clock) Now() time.Time {
	if c.stallAt.Load() == time.Now().UnixNano() {
		for range stallYields {
			runtime.Gosched()
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	if !c.stopped.IsZero() {
		now = c.stopped
	}
	return c.localTime(now)
}

// localTime converts bubble time to this clock's time.
func (c *clock) localTime(t time.Time) time.Time {
	return c.start.Add(c.offset + time.Duration(float64(t.Sub(c.start))*c.rate))
}

// bubbleTime is the inverse of localTime. The result is never late.
func (c *clock) bubbleTime(t time.Time) time.Time {
	return c.start.Add(time.Duration(float64(t.Sub(c.start)-c.offset) / c.rate))
}

func (c *clock) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = time.Now()
}

// resume restarts the clock and fires the timers that came due meanwhile.
func (c *clock) resume() {
	c.mu.Lock()
	due := c.due
	c.stopped, c.due = time.Time{}, nil
	c.mu.Unlock()
	for _, f := range due {
		f()
	}
}

// fire calls f, or defers it until the clock resumes.
func (c *clock) fire(f func()) {
	c.mu.Lock()
	stopped := !c.stopped.IsZero()
	if stopped {
		c.due = append(c.due, f)
	}
	c.mu.Unlock()
	if !stopped {
		f()
	}
}

// bubbleDuration converts d to bubble time and adds up to a microsecond. This orders
// timers armed for the same instant, which could otherwise fire in either order.
func (c *clock) bubbleDuration(d time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.armed++
	return time.Duration(float64(d)/c.rate) + 1 + time.Duration(c.armed%1000)
}

func (c *clock) Since(t time.Time) time.Duration { return c.Now().Sub(t) }
func (c *clock) Until(t time.Time) time.Duration { return t.Sub(c.Now()) }

func (c *clock) Sleep(d time.Duration)                  { <-c.After(d) }
func (c *clock) After(d time.Duration) <-chan time.Time { return c.NewTimer(d).Chan() }

// NewTicker is not used by the library.
func (c *clock) NewTicker(time.Duration) clockwork.Ticker { panic("sim: no tickers") }

func (c *clock) NewTimer(d time.Duration) clockwork.Timer {
	t := &timer{clock: c, c: make(chan time.Time, 1)}
	t.f = func() {
		select {
		case t.c <- c.Now():
		default:
		}
	}
	t.arm(d)
	return t
}

func (c *clock) AfterFunc(d time.Duration, f func()) clockwork.Timer {
	t := &timer{clock: c, f: func() { go f() }}
	t.arm(d)
	return t
}

// A timer implements clockwork.Timer for a clock.
type timer struct {
	clock *clock
	c     chan time.Time // nil for AfterFunc
	f     func()

	mu    sync.Mutex // guards the fields below
	armed int        // generation, incremented by arm
	live  bool       // it has neither fired nor been stopped
	under *time.Timer
}

func (t *timer) Chan() <-chan time.Time { return t.c }

func (t *timer) Reset(d time.Duration) bool {
	live := t.Stop()
	t.arm(d)
	return live
}

// Stop also drains the channel, like time.Timer's.
func (t *timer) Stop() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	live := t.live
	t.live = false
	if t.under != nil {
		t.under.Stop()
	}
	if t.c != nil {
		select {
		case <-t.c:
		default:
		}
	}
	return live
}

func (t *timer) arm(d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.armed++
	armed := t.armed
	t.live = true
	t.under = time.AfterFunc(t.clock.bubbleDuration(max(d, 0)), func() {
		t.clock.fire(func() { t.fire(armed) })
	})
}

// fire fires the timer, unless it has since been stopped or re-armed.
func (t *timer) fire(armed int) {
	t.mu.Lock()
	fires := t.live && t.armed == armed
	if fires {
		t.live = false
	}
	t.mu.Unlock()
	if fires {
		t.f()
	}
}
