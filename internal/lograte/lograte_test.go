package lograte

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

var errGone = errors.New("connection refused")

// in runs test in a bubble. note has a lock in trouble, of a kind that is named or not.
func in(t *testing.T, test func(t *testing.T, note func(key string, named bool), log *redistest.Log)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		log, troubles := new(redistest.Log), new(Limiter)
		logger, clock := log.Logger(), clockwork.NewRealClock()
		test(t, func(key string, named bool) {
			k := Kind{Logger: logger, Clock: clock, Message: "retrying", PerKey: named}
			if write := troubles.Record(k, key, errGone); write != nil {
				write()
			}
		}, log)
		time.Sleep(time.Minute)
		troubles.mu.Lock()
		defer troubles.mu.Unlock()
		if left := len(troubles.since); left > 0 {
			t.Errorf("%d kinds are kept", left)
		}
	})
}

// The first lock in trouble is told of at once, and the others together. While the trouble lasts,
// there is a line every 10 seconds.
func TestManyLocksInTrouble(t *testing.T) {
	in(t, func(t *testing.T, note func(string, bool), log *redistest.Log) {
		note("a", false)
		if got := log.String(); !strings.Contains(got, `msg="retrying" key=a error="connection refused"`) {
			t.Errorf("the log says at once: %s", got)
		}
		for range 25 { // seconds
			for i := range 5000 {
				note(fmt.Sprint(i), false)
			}
			time.Sleep(time.Second)
		}
		if lines := log.Count("\n"); lines != 3 || log.Count("locks=5000") != 2 {
			t.Errorf("%d lines in 25 s: %s", lines, log)
		}
	})
}

// One lock in trouble has a line every 10 seconds, and none when that is over.
func TestOneLockInTrouble(t *testing.T) {
	in(t, func(t *testing.T, note func(string, bool), log *redistest.Log) {
		for range 25 {
			note("a", false)
			time.Sleep(time.Second)
		}
		time.Sleep(time.Minute)
		if lines := log.Count("\n"); lines != 3 || log.Count("locks") != 0 {
			t.Errorf("%d lines in 25 s: %s", lines, log)
		}
	})
}

// Where each lock matters, the log names each within a second.
func TestEachLockIsNamed(t *testing.T) {
	in(t, func(t *testing.T, note func(string, bool), log *redistest.Log) {
		const n = 1000
		for i := range n {
			note(fmt.Sprintf("<%d>", i), true)
		}
		note("<0>", true) // once more
		time.Sleep(time.Second)
		synctest.Wait()
		for i := range n {
			if log.Count(fmt.Sprintf("<%d>", i)) == 0 {
				t.Fatalf("%d is not named", i)
			}
		}
		if lines := log.Count("\n"); lines > n/mostNamed+1 {
			t.Errorf("there are %d lines", lines)
		}
	})
}
