package quorum

import (
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
)

// The clock follows the median server, whatever a minority reports.
func TestClockFollowsTheMedian(t *testing.T) {
	for _, c := range []struct {
		ahead []time.Duration // of each server whose time is known
		want  time.Duration
	}{
		{nil, 0},
		{[]time.Duration{time.Hour}, time.Hour},
		{[]time.Duration{time.Second, time.Hour}, time.Hour},
		{[]time.Duration{time.Second, time.Hour, 2 * time.Second}, 2 * time.Second},
		{[]time.Duration{-time.Hour, time.Second, 2 * time.Second}, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			clock := newClock(3, time.Now())
			for i, ahead := range c.ahead {
				clock.observe(i, time.Now().Add(ahead), time.Now())
			}
			if got := clock.now() - time.Now().UnixMicro(); got != c.want.Microseconds() {
				t.Errorf("with %v the clock is ahead by %d us, want %v", c.ahead, got, c.want)
			}
			if clock.numKnown() != len(c.ahead) {
				t.Errorf("the time of %d servers is known, want %d", clock.numKnown(), len(c.ahead))
			}
		})
	}
}

// A time counts as reached only if both that server and a correct clock have
// reached it.
func TestClockIgnoresAMinorityThatIsAhead(t *testing.T) {
	const none = -1
	for _, c := range []struct {
		ahead []time.Duration // of each server whose time is known
		want  time.Duration   // for the first server
	}{
		{[]time.Duration{time.Minute}, none},
		{[]time.Duration{time.Minute, time.Second}, time.Second},
		{[]time.Duration{time.Second, time.Minute}, time.Second},
		{[]time.Duration{time.Hour, time.Second, 2 * time.Second}, 2 * time.Second},
		{[]time.Duration{time.Second, time.Minute, time.Hour}, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			now := time.Now()
			clock := newClock(3, now)
			for i, ahead := range c.ahead {
				clock.observe(i, now.Add(ahead), now)
			}
			got, ok := clock.reached(0, now)
			if ok != (c.want != none) || ok && got.Sub(now) != c.want {
				t.Errorf("with %v the clock has reached %v, %v, want %v", c.ahead, got.Sub(now), ok, c.want)
			}
		})
	}
}

// A slow reply does not replace a more accurate one, unless the clock has jumped.
func TestClockKeepsTheBestSample(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClock(1, time.Now())
		ahead := func() time.Duration {
			return time.Duration(c.now()-time.Now().UnixMicro()) * time.Microsecond
		}
		sample := func(after time.Duration, ahead time.Duration) {
			sent := time.Now()
			serverTime := sent.Add(ahead) // the server read its clock at once
			time.Sleep(after)
			c.observe(0, serverTime, sent)
		}
		sample(2*time.Millisecond, time.Second)
		best := ahead()
		if behind := time.Second - best; behind != 2*time.Millisecond {
			t.Errorf("the clock is behind by %v, want the time that the reply took", behind)
		}
		sample(500*time.Millisecond, time.Second)
		if ahead() != best {
			t.Errorf("a slow reply moved the clock from %v to %v", best, ahead())
		}
		sample(500*time.Millisecond, time.Minute)
		if got := ahead(); got < 59*time.Second {
			t.Errorf("after a jump the clock is ahead by %v", got)
		}
		sample(2*time.Millisecond, time.Second)
		if ahead() != best {
			t.Errorf("after a backward jump the clock is ahead by %v, want %v", ahead(), best)
		}
	})
}

// A request's delay puts the clock ahead by half as much, but not beyond a quarter of a
// quarantine. Without any lead, a distant process's tokens would be stale on arrival.
func TestPromiseTheClockHasABoundedLead(t *testing.T) {
	for delay, want := range map[time.Duration]int64{20 * time.Millisecond: 1e4, time.Minute: 1e6} {
		synctest.Test(t, func(t *testing.T) {
			c, sent := newClock(1, time.Now()), time.Now()
			c.setQuarantine(4 * time.Second)
			time.Sleep(delay)
			c.observe(0, time.Now(), sent)
			if ahead := c.now() - time.Now().UnixMicro(); ahead != want {
				t.Errorf("after a delay of %v the clock is %d µs ahead, want %d", delay, ahead, want)
			}
		})
	}
}

// The clock ignores changes to the local wall clock.
func TestClockDoesNotStep(t *testing.T) {
	c, now := newClock(1, time.Now()), time.Now()
	for _, step := range []time.Duration{time.Hour, -time.Hour} {
		later := stepped(now, step)
		if got := later.Round(0).Sub(now.Round(0)); got != step {
			t.Fatalf("the wall clock moved by %v, want %v", got, step)
		}
		if got := c.local(later).Sub(c.local(now)); got != 0 {
			t.Errorf("the wall clock moved by %v, and the local time by %v", step, got)
		}
	}
}

// stepped returns t, a result of [time.Now], as if the wall clock had just been moved
// by d. The first word of such a time holds the seconds above 30 bits of nanoseconds.
func stepped(t time.Time, d time.Duration) time.Time {
	*(*uint64)(unsafe.Pointer(&t)) += uint64(d/time.Second) << 30
	return t
}

// Tokens increase even if the servers' time does not.
func TestClockTokensIncrease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // no time passes
		c := newClock(1, time.Now())
		first := c.token(0)
		if next := c.token(first + 1000); next != first+1001 {
			t.Errorf("the token above %d is %d", first+1000, next)
		}
	})
}
