package redistest

import (
	"fmt"
	"testing/synctest"
	"time"
)

// HangTimeout is the only real-time limit. A test that waits this long has hung.
const HangTimeout = 60 * time.Second

// Eventually fails the test unless cond becomes true. In real time it polls for
// up to HangTimeout. In a bubble no time may pass: cond must be true once all
// other goroutines are blocked. Use Within or After to let time pass.
func Eventually(tb TB, cond func() bool, format string, args ...any) {
	tb.Helper()
	if InVirtualTime() {
		Within(tb, 0, cond, format, args...)
		return
	}
	const shortest, longest = time.Millisecond, 10 * time.Millisecond
	for begin := time.Now(); !cond(); {
		waited := time.Since(begin)
		if waited > HangTimeout {
			tb.Fatalf("not within %v: %s", HangTimeout, fmt.Sprintf(format, args...))
		}
		time.Sleep(min(longest, shortest+waited/50))
	}
}

// Within fails the test unless cond becomes true within limit of virtual time.
// It polls every millisecond at first, then less often. A failure reports how
// long it really took.
func Within(tb TB, limit time.Duration, cond func() bool, format string, args ...any) {
	tb.Helper()
	begin := time.Now()
	if poll(limit, cond) {
		return
	}
	what := fmt.Sprintf(format, args...)
	if poll(HangTimeout, cond) {
		tb.Fatalf("after %v, want within %v: %s", time.Since(begin), limit, what)
	}
	tb.Fatalf("not within %v: %s", time.Since(begin), what)
}

// After fails the test unless cond becomes true after exactly d of virtual time.
func After(tb TB, d time.Duration, cond func() bool, format string, args ...any) {
	tb.Helper()
	time.Sleep(d - time.Nanosecond)
	if poll(0, cond) {
		tb.Fatalf("earlier than after %v: %s", d, fmt.Sprintf(format, args...))
	}
	time.Sleep(time.Nanosecond)
	Within(tb, 0, cond, "%s, beyond the %v that it should take", fmt.Sprintf(format, args...), d)
}

// poll reports whether cond becomes true within limit of virtual time.
func poll(limit time.Duration, cond func() bool) bool {
	for begin := time.Now(); ; {
		synctest.Wait()
		if cond() {
			return true
		}
		waited := time.Since(begin)
		if waited >= limit {
			return false
		}
		time.Sleep(min(limit-waited, time.Millisecond+(waited/50).Truncate(time.Millisecond)))
	}
}
