// Package locktest has what the tests of locks share: the types of locks under one face,
// and what locks, waits and checks in a line.
package locktest

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"reflect"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Main is the TestMain of a package whose tests lock. It fails if goroutines of the
// library outlive the tests.
func Main(m *testing.M) {
	logging.Disable()                              // go-redis's: clients are broken on purpose
	slog.SetDefault(slog.New(slog.DiscardHandler)) // clients are broken on purpose
	_ = flag.Set("test.parallel", "16")            // they mostly wait. More of them stall each other at their start
	code := m.Run()
	if left := goroutinesLeft(); code == 0 && left != "" {
		fmt.Println("FAIL: the library left goroutines:\n" + left)
		code = 1
	}
	os.Exit(code)
}

// goroutinesLeft returns the stack of a goroutine of the library, if there
// still is one after some patience.
func goroutinesLeft() string {
	for limit := time.Now().Add(redistest.HangTimeout); ; <-time.After(time.Millisecond) {
		left := LibraryGoroutine()
		if left == "" || time.Now().After(limit) {
			return left
		}
	}
}

// places matches the lines of a stack that say in which files its functions are. A
// checkout may lie in any folder, also in one that has the name of a package.
var places = regexp.MustCompile(`(?m)^\t.*$`)

// ofTests drops the names of packages whose functions are no part of the library.
var ofTests = strings.NewReplacer("warlock/internal/test/", "")

// LibraryGoroutine returns the stack of a goroutine of the library, and "" if
// there is none.
func LibraryGoroutine() string {
	buf := make([]byte, 1<<20)
	buf = buf[:runtime.Stack(buf, true)]
	for stack := range strings.SplitSeq(string(buf), "\n\n") {
		functions := ofTests.Replace(places.ReplaceAllString(stack, ""))
		for _, ours := range []string{"warlock-go/warlock.", "warlock/internal/"} {
			if strings.Contains(functions, ours) {
				return stack
			}
		}
	}
	return ""
}

// LongTTL is a ttl that no test outlives. A waiter that is woken within it was told: it would
// not ask by itself in time.
const LongTTL = 10 * time.Minute

// NewMutex returns a Mutex on key with a client of its own, as another process
// would have.
func NewMutex(s *redistest.Server, ttl time.Duration, opts ...warlock.Option) *warlock.Mutex {
	return warlock.NewMutex(s.Client(), Key, ttl, opts...)
}

// Context returns a context that ends when a test has waited too long.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), redistest.HangTimeout)
	t.Cleanup(cancel)
	return ctx
}

// NoRetries leaves every fault to the library.
func NoRetries(o *redis.Options) { o.MaxRetries = -1 }

// ShortTimeouts makes a client give up soon on an answer that does not come.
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

// Unlock unlocks m, which holds its lease.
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
		return WaitBy(t, 0, c, what)
	}
	return WaitBy(t, redistest.HangTimeout, c, what)
}

// WaitBy receives from c, and fails the test if that takes longer than limit.
func WaitBy[T any](t testing.TB, limit time.Duration, c <-chan T, what string) (v T) {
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

// WaitExactly receives from c, which must take exactly d of a bubble's time.
func WaitExactly[T any](t testing.TB, d time.Duration, c <-chan T, what string) T {
	t.Helper()
	begin := time.Now()
	v := WaitBy(t, d, c, what)
	if took := time.Since(begin); took != d {
		t.Fatalf("after %v, want after %v: %s", took, d, what)
	}
	return v
}

// Go runs f in a goroutine and returns a channel of its error.
func Go(f func() error) <-chan error {
	c := make(chan error, 1)
	go func() { c <- f() }()
	return c
}

// PanicText returns what f panics with, as text, and "" if it does not.
func PanicText(f func()) (text string) {
	defer func() {
		if v := recover(); v != nil {
			text = fmt.Sprint(v)
		}
	}()
	f()
	return ""
}

// Contains fails the test unless text holds each of parts.
func Contains(t testing.TB, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("got %q, which does not say %q", text, part)
		}
	}
}

// AssertOnlyFences fails the test if the server holds anything but fences, or a fence
// that does not expire.
func AssertOnlyFences(t testing.TB, s *redistest.Server) {
	t.Helper()
	redistest.Eventually(t, func() bool {
		for _, k := range s.Keys() {
			if !strings.HasSuffix(k, ":fence") || s.TTL(k) <= 0 {
				return false
			}
		}
		return true
	}, "only expiring fences are left of %q", s.Keys())
}

// LocalWaiters returns how many goroutines of this process wait for their turn at m, which is a
// Mutex or an RWMutex. The types do not tell their users.
func LocalWaiters(m any) int { return Inner[lock.Lock](m, "lock").Waiting() }

// Inner returns the field of a struct that has the type T.
func Inner[T any](of any, name string) *T {
	return (*T)(reflect.ValueOf(of).Elem().FieldByName(name).Addr().UnsafePointer())
}
