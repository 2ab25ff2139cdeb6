package warlocktest_test

import (
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock/warlocktest"
)

// TestMain runs the tests, and fails if a goroutine of a server, a client or a
// lock outlives them.
func TestMain(m *testing.M) {
	logging.Disable()                              // go-redis logging: connections break on purpose
	slog.SetDefault(slog.New(slog.DiscardHandler)) // leases are lost on purpose

	debug.SetGCPercent(400) // miniredis builds a Lua interpreter for each script
	code := m.Run()
	if left := waitForGoroutines(); code == 0 && left != "" {
		fmt.Println("FAIL: a test left a goroutine:\n" + left)
		code = 1
	}
	os.Exit(code)
}

// hangTimeout is the real-time limit for something that should happen immediately.
const hangTimeout = time.Minute

// waitForGoroutines waits for the tests' goroutines to exit. It returns the stack of
// one that does not, or "".
func waitForGoroutines() string {
	for limit := time.Now().Add(hangTimeout); ; <-time.After(time.Millisecond) {
		if left := findTestGoroutine(); left == "" || time.Now().After(limit) {
			return left
		}
	}
}

func findTestGoroutine() string {
	buf := make([]byte, 1<<20)
	buf = buf[:runtime.Stack(buf, true)]
	_, others, _ := strings.Cut(string(buf), "\n\n") // the first is this one
	for stack := range strings.SplitSeq(others, "\n\n") {
		for _, ours := range []string{"warlock-go/", "alicebob/miniredis", "redis/go-redis"} {
			if strings.Contains(stack, ours) {
				return stack
			}
		}
	}
	return ""
}

// A fakeT is a fake testing.TB that records failures and cleanups.
type fakeT struct {
	testing.TB // nil in examples
	cleanups   []func()
	failure    string
}

func (t *fakeT) Helper()          {}
func (t *fakeT) Cleanup(f func()) { t.cleanups = append(t.cleanups, f) }

func (t *fakeT) Fatalf(format string, args ...any) {
	t.failure = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

// end runs the cleanups in reverse order, as package testing does.
func (t *fakeT) end() {
	for _, cleanup := range slices.Backward(t.cleanups) {
		cleanup()
	}
}

// startFake starts a Redis that reports its failures to a fakeT.
func startFake(t *testing.T) (*warlocktest.Redis, *fakeT) {
	fake := &fakeT{TB: t}
	t.Cleanup(fake.end)
	return warlocktest.Start(fake), fake
}

// wantFailure checks that f calls Fatalf with a message that contains want.
func (t *fakeT) wantFailure(want string, f func()) {
	t.TB.Helper()
	done := make(chan struct{})
	t.failure = ""
	go func() {
		defer close(done)
		f()
	}()
	<-done
	if !strings.Contains(t.failure, want) {
		t.Errorf("the failure is %q, want %q", t.failure, want)
	}
}
