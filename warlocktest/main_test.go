package warlocktest_test

import (
	"context"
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

	"github.com/warlock-go/warlock"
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

const (
	key = "invoice:42"
	ttl = 10 * time.Second
)

// wait receives from c, or fails the test after a timeout.
func wait[T any](t *testing.T, c <-chan T, what string) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(hangTimeout):
		t.Fatalf("timed out after %v waiting until %s", hangTimeout, what)
	}
	return v
}

// lock locks m and returns its lease.
func lock(t *testing.T, m *warlock.Mutex) *warlock.Lease {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	if err := m.LockContext(ctx); err != nil {
		t.Fatal(err)
	}
	return m.Lease()
}

// runAsync runs f in a goroutine and returns a channel of its error.
func runAsync(f func() error) <-chan error {
	c := make(chan error, 1)
	go func() { c <- f() }()
	return c
}

// A fakeT is a fake testing.TB that records failures and cleanups.
type fakeT struct {
	testing.TB // nil; only the methods below are called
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

// failureOf runs f and returns its Fatalf message, or "".
func (t *fakeT) failureOf(f func()) string {
	done := make(chan struct{})
	t.failure = ""
	go func() {
		defer close(done)
		f()
	}()
	<-done
	return t.failure
}
