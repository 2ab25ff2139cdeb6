package lograte

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

var errRefused = errors.New("connection refused")

// withLimiter runs test in a bubble, with a func(key, perKey) that records an error.
func withLimiter(t *testing.T, test func(*testing.T, func(string, bool), *redistest.Log)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		log := new(redistest.Log)
		logger := log.Logger()
		limiter := &Limiter{Closed: func(string) bool { return false }}
		test(t, func(key string, perKey bool) {
			k := Kind{Logger: logger, Message: "retrying", PerKey: perKey}
			if write := limiter.Record(k, key, errRefused); write != nil {
				write()
			}
		}, log)
		time.Sleep(time.Minute)
		limiter.mu.Lock()
		defer limiter.mu.Unlock()
		if left := len(limiter.pending); left > 0 {
			t.Errorf("%d kinds are kept", left)
		}
	})
}

// The first error is logged at once, and the rest in a summary every 10 seconds.
func TestManyFailingLocks(t *testing.T) {
	withLimiter(t, func(t *testing.T, record func(string, bool), log *redistest.Log) {
		record("a", false)
		if got := log.String(); !strings.Contains(got, `msg=retrying key=a error="connection refused"`) {
			t.Errorf("the log says at once: %s", got)
		}
		for range 25 { // seconds
			for i := range 5000 {
				record(fmt.Sprint(i), false)
			}
			time.Sleep(time.Second)
		}
		if lines := log.Count("\n"); lines != 3 || log.Count("locks=5000") != 2 {
			t.Errorf("%d lines in 25 s: %s", lines, log)
		}
	})
}

// With PerKey, every key is logged within a second.
func TestPerKey(t *testing.T) {
	withLimiter(t, func(t *testing.T, record func(string, bool), log *redistest.Log) {
		const n = 1000
		for i := range n {
			record(fmt.Sprintf("<%d>", i), true)
		}
		record("<0>", true) // once more
		time.Sleep(time.Second)
		synctest.Wait()
		for i := range n {
			if log.Count(fmt.Sprintf("<%d>", i)) == 0 {
				t.Fatalf("%d is not named", i)
			}
		}
		if lines := log.Count("\n"); lines > n/maxKeysPerLine+1 {
			t.Errorf("there are %d lines", lines)
		}
	})
}
