// Package locktest has helpers for testing locks: a common wrapper for all lock
// types, and one-line functions to lock, wait and assert.
package locktest

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Main is the TestMain for packages that test locks. It fails if library
// goroutines outlive the tests.
func Main(m *testing.M) {
	logging.Disable() // the tests break clients on purpose
	slog.SetDefault(slog.New(slog.DiscardHandler))
	// Tests mostly wait, but more than 16 stall each other while starting.
	_ = flag.Set("test.parallel", "16")
	code := m.Run()
	if left := goroutinesLeft(); code == 0 && left != "" {
		fmt.Println("FAIL: the library left goroutines:\n" + left)
		code = 1
	}
	os.Exit(code)
}

// goroutinesLeft waits up to HangTimeout for the library's goroutines to exit.
// It returns the stack of one that did not, or "".
func goroutinesLeft() string {
	for limit := time.Now().Add(redistest.HangTimeout); ; <-time.After(time.Millisecond) {
		left := LibraryGoroutine()
		if left == "" || time.Now().After(limit) {
			return left
		}
	}
}

// fileLines matches the file paths in a stack trace. They are ignored because
// the checkout's directory may be named like a package.
var fileLines = regexp.MustCompile(`(?m)^\t.*$`)

// testPackages strips the paths of test helpers, which are not library code.
var testPackages = strings.NewReplacer("warlock/internal/test/", "")

// LibraryGoroutine returns the stack of a library goroutine, or "" if there is none.
func LibraryGoroutine() string {
	buf := make([]byte, 1<<20)
	buf = buf[:runtime.Stack(buf, true)]
	for stack := range strings.SplitSeq(string(buf), "\n\n") {
		functions := testPackages.Replace(fileLines.ReplaceAllString(stack, ""))
		for _, ours := range []string{"warlock-go/warlock.", "warlock/internal/"} {
			if strings.Contains(functions, ours) {
				return stack
			}
		}
	}
	return ""
}

// LongTTL outlasts every test. A waiter that wakes within it must have been
// notified, because it would not have polled yet.
const LongTTL = 10 * time.Minute

// NewMutex returns a Mutex on Key with its own client, like a separate process.
func NewMutex(s *redistest.Server, ttl time.Duration, opts ...warlock.Option) *warlock.Mutex {
	return warlock.NewMutex(s.Client(), Key, ttl, opts...)
}

// Context returns a context that ends with the test, or after HangTimeout.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), redistest.HangTimeout)
	t.Cleanup(cancel)
	return ctx
}

// NoRetries disables go-redis's retries, so that the library sees every fault.
func NoRetries(o *redis.Options) { o.MaxRetries = -1 }

// ShortTimeouts disables retries and sets a short read timeout.
func ShortTimeouts(o *redis.Options) {
	o.MaxRetries = -1
	o.ReadTimeout = 50 * time.Millisecond
}

// Lock locks m and returns the lease.
func Lock(t testing.TB, m *warlock.Mutex) *warlock.Lease {
	t.Helper()
	if err := m.LockContext(Context(t)); err != nil {
		t.Fatalf("lock: %v", err)
	}
	return m.Lease()
}

// Unlock unlocks m and fails the test on any error.
func Unlock(t testing.TB, m *warlock.Mutex) {
	t.Helper()
	if err := m.UnlockContext(Context(t)); err != nil {
		t.Fatalf("unlock: %v", err)
	}
}

// LockOnce locks and unlocks m, which loads the scripts.
func LockOnce(t *testing.T, m *warlock.Mutex) {
	t.Helper()
	Lock(t, m)
	Unlock(t, m)
}

// Wait receives from c. In a bubble no time may pass, as with redistest.Eventually.
func Wait[T any](t testing.TB, c <-chan T, what string) T {
	t.Helper()
	if redistest.InVirtualTime() {
		return WaitWithin(t, 0, c, what)
	}
	return WaitWithin(t, redistest.HangTimeout, c, what)
}

// WaitWithin receives from c, and fails the test if that takes longer than limit.
func WaitWithin[T any](t testing.TB, limit time.Duration, c <-chan T, what string) (v T) {
	t.Helper()
	begin := time.Now()
	select {
	case v = <-c:
	case <-time.After(limit + redistest.HangTimeout):
		t.Fatalf("not within %v: %s", time.Since(begin), what)
	}
	if took := time.Since(begin); took > limit {
		t.Fatalf("after %v, want within %v: %s", took, limit, what)
	}
	return v
}

// WaitExactly receives from c, which must take exactly d of virtual time.
func WaitExactly[T any](t testing.TB, d time.Duration, c <-chan T, what string) T {
	t.Helper()
	begin := time.Now()
	v := WaitWithin(t, d, c, what)
	if took := time.Since(begin); took != d {
		t.Fatalf("after %v, want after %v: %s", took, d, what)
	}
	return v
}

// Go runs f in a goroutine and returns a channel that receives its error.
func Go(f func() error) <-chan error {
	c := make(chan error, 1)
	go func() { c <- f() }()
	return c
}

// PanicText returns the value that f panics with as a string, or "".
func PanicText(f func()) (text string) {
	defer func() {
		if v := recover(); v != nil {
			text = fmt.Sprint(v)
		}
	}()
	f()
	return ""
}

// Contains fails the test unless text contains all of parts.
func Contains(t testing.TB, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("got %q, want it to contain %q", text, part)
		}
	}
}

// AssertOnlyFences fails the test unless all remaining keys are fences with a TTL, or
// expiring records of a release by ID.
func AssertOnlyFences(t testing.TB, s *redistest.Server) {
	t.Helper()
	redistest.Eventually(t, func() bool {
		for _, k := range s.Keys() {
			isRecord := slices.Equal(s.Admin.HKeys(context.Background(), k).Val(), []string{"released"})
			if !isRecord && !fenceName.MatchString(k) || s.TTL(k) <= 0 {
				return false
			}
		}
		return true
	}, "only expiring fences are left of %q", s.Keys())
}

var fenceName = regexp.MustCompile(`:fence(:\d+)?$`)
