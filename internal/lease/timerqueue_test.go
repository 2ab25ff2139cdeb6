package lease

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A fireLog records the names of the timers that fired, in order.
type fireLog struct {
	mu    sync.Mutex
	names []string
}

func (r *fireLog) callback(name string) func() {
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.names = append(r.names, name)
	}
}

// expect checks that exactly these timers have fired since the last call.
func (r *fireLog) expect(t *testing.T, names ...string) {
	t.Helper()
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(r.names, names) {
		t.Errorf("%q fired, want %q", r.names, names)
	}
	r.names = nil
}

// armed waits until clock has n armed timers.
func armed(t *testing.T, clock *clockwork.FakeClock, n int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), redistest.HangTimeout)
	defer cancel()
	if err := clock.BlockUntilContext(ctx, n); err != nil {
		t.Fatalf("%d timers are not armed: %v", n, err)
	}
}

func TestTimerQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := clockwork.NewFakeClock()
		q, r := NewTimerQueue(clock), new(fireLog)
		q.AfterFunc(3*time.Second, r.callback("c"))
		first := q.AfterFunc(time.Second, r.callback("a"))
		second := q.AfterFunc(2*time.Second, r.callback("b"))
		armed(t, clock, 1) // all three share one timer

		clock.Advance(time.Second - 1)
		r.expect(t)
		clock.Advance(1)
		r.expect(t, "a")
		if first.Stop() || !second.Stop() || second.Stop() {
			t.Error("Stop does not report whether the timer was pending")
		}
		armed(t, clock, 1)
		clock.Advance(time.Second)
		armed(t, clock, 1)
		r.expect(t)
		if first.Reset(500 * time.Millisecond) { // earlier than any pending timer
			t.Error("Reset of a fired timer returned true")
		}
		clock.Advance(500 * time.Millisecond)
		r.expect(t, "a")
		armed(t, clock, 1)
		first.Reset(time.Hour)
		if !first.Reset(time.Minute) {
			t.Error("Reset of a pending timer returned false")
		}
		clock.Advance(500 * time.Millisecond)
		r.expect(t, "c")
		armed(t, clock, 1)
		clock.Advance(time.Minute)
		r.expect(t, "a")
	})
}

// Timers that are due together fire in order, one at a time. A callback may
// reset a timer.
func TestTimersDueTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := clockwork.NewFakeClock()
		q, r := NewTimerQueue(clock), new(fireLog)
		var running atomic.Int32
		const n = 1000
		var names []string
		for i := range n {
			name := fmt.Sprint(i)
			names = append(names, name)
			var timer clockwork.Timer
			again := false
			timer = q.AfterFunc(time.Duration(i+1), func() {
				if running.Add(1) > 1 {
					t.Error("two callbacks ran at once")
				}
				r.callback(name)()
				if i == n-1 && !again {
					again = true
					timer.Reset(0)
				}
				running.Add(-1)
			})
		}
		clock.Advance(n)
		r.expect(t, append(names, names[n-1])...)
	})
}

// A timer that becomes due during a callback waits for it to return.
func TestTimerDueDuringCallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewTimerQueue(clockwork.NewRealClock())
		fired, done := make(chan struct{}), make(chan struct{})
		q.AfterFunc(0, func() {
			defer close(done)
			q.AfterFunc(-time.Second, func() { close(fired) })
			select {
			case <-fired:
				t.Error("two callbacks ran at once")
			case <-time.After(50 * time.Millisecond): // a concurrent callback would have run by now
			}
		})
		<-done
		<-fired
	})
}

// After all timers are stopped, the underlying timer fires once and is not rearmed.
func TestStoppedTimersLeaveNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := clockwork.NewFakeClock()
		q := NewTimerQueue(clock)
		for range 2 {
			var timers []clockwork.Timer
			for i := range 10 {
				timer := q.AfterFunc(time.Duration(10-i), func() { t.Error("fired after Stop") })
				timers = append(timers, timer)
			}
			for _, timer := range timers {
				timer.Stop()
			}
			clock.Advance(time.Second)
			ended, cancel := context.WithCancel(t.Context())
			cancel()
			redistest.Eventually(t, func() bool {
				return clock.BlockUntilContext(ended, 1) != nil
			}, "no timer is armed")
		}
	})
}

// With many goroutines starting and stopping timers, every pending timer fires.
func TestTimerQueueStress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewTimerQueue(clockwork.NewRealClock())
		var due, fired, running atomic.Int64
		callback := func() {
			if running.Add(1) > 1 {
				t.Error("two callbacks ran at once")
			}
			fired.Add(1)
			running.Add(-1)
		}
		var group sync.WaitGroup
		for range 8 {
			group.Go(func() {
				for i := range 500 {
					timer := q.AfterFunc(time.Duration(i%7)*time.Millisecond, callback)
					due.Add(1)
					switch i % 3 {
					case 0:
						if timer.Stop() {
							due.Add(-1)
						}
					case 1:
						// Reset returns false if the timer has fired, or is about to.
						if !timer.Reset(time.Duration(i%5) * time.Millisecond) {
							due.Add(1)
						}
					}
				}
			})
		}
		group.Wait()
		redistest.Within(t, 6*time.Millisecond, func() bool { return fired.Load() == due.Load() },
			"all timers fire")
	})
}

// See TimerDelay. A fake clock may never advance, so its timers get no such delay.
func TestTimerQueueDelaysOnlyRealTimersThatAreDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fired fireLog
		NewTimerQueue(RealClock).AfterFunc(-time.Second, fired.callback("real"))
		NewTimerQueue(clockwork.NewFakeClock()).AfterFunc(-time.Second, fired.callback("fake"))
		fired.expect(t, "fake")
		time.Sleep(time.Nanosecond)
		fired.expect(t, "real")
	})
}
