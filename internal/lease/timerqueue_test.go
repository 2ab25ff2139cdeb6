package lease

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"
)

func TestTimerQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, began, fired := NewTimerQueue(RealClock), time.Now(), make(chan string)
		after := func(d time.Duration, name string) clockwork.Timer {
			return q.AfterFunc(d, func() { fired <- name })
		}
		expect := func(name string, at time.Duration) {
			t.Helper()
			if got := <-fired; got != name || time.Since(began) != at {
				t.Fatalf("%s fired after %v, want %s after %v", got, time.Since(began), name, at)
			}
		}
		after(4*time.Second, "c")
		a, b := after(time.Second, "a"), after(2*time.Second, "b")
		expect("a", time.Second)
		if a.Stop() || !b.Stop() || b.Stop() {
			t.Error("Stop does not report whether the timer was pending")
		}
		if a.Reset(time.Hour) || !a.Reset(time.Second/2) { // earlier than any pending timer
			t.Error("Reset does not report whether the timer was pending")
		}
		expect("a", 3*time.Second/2)
		a.Reset(time.Minute)
		expect("c", 4*time.Second)
		expect("a", time.Minute+3*time.Second/2)
	})
}

// A timer that becomes due during a callback waits for it to return.
func TestTimerDueDuringCallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, began, fired := NewTimerQueue(RealClock), time.Now(), make(chan time.Duration)
		q.AfterFunc(time.Second, func() {
			q.AfterFunc(-time.Second, func() { fired <- time.Since(began) })
			time.Sleep(time.Second)
		})
		if at := <-fired; at.Round(time.Millisecond) != 2*time.Second {
			t.Errorf("the second timer fired after %v, want 2s", at)
		}
	})
}

// See TimerDelay. A fake clock may never advance, so its timers get no such delay.
func TestTimerQueueDelaysOnlyRealTimersThatAreDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var onReal, onFake atomic.Bool
		NewTimerQueue(RealClock).AfterFunc(-time.Second, func() { onReal.Store(true) })
		NewTimerQueue(clockwork.NewFakeClock()).AfterFunc(-time.Second, func() { onFake.Store(true) })
		synctest.Wait()
		if onReal.Load() || !onFake.Load() {
			t.Errorf("fired at once: real %v, fake %v", onReal.Load(), onFake.Load())
		}
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		if !onReal.Load() {
			t.Error("the real timer did not fire")
		}
	})
}
