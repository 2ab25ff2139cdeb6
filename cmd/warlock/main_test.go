package main

import (
	"context"
	"flag"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/eviction"
	"github.com/warlock-go/warlock/cmd/warlock/internal/job"
	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TestMain runs the tests, or main if the binary is invoked as warlock or its guard.
func TestMain(m *testing.M) {
	if job.IsGuard() {
		main()
		syscall.Exit(0) // os.Exit would let the race detector sleep for a second
	}
	eviction.Timeout = redistest.HangTimeout
	if filepath.Base(os.Args[0]) == "warlock" {
		completionTimeout = child.Limit
		main()
	}
	// Children inherit ignored signals, such as those of nohup, but not handled ones.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT)
	time.Local = time.UTC
	logging.Disable()                  // silence go-redis; servers are killed on purpose
	_ = flag.Set("test.parallel", "6") // the tests mostly wait
	os.Exit(m.Run())
}

// longTTL is a TTL that no test outlives.
const longTTL = 10 * time.Minute

// urlOf returns a URL for s with timeouts and a pool so large that they do not interfere.
func urlOf(s *redistest.Server) string {
	return "redis://" + s.Addr + "?dial_timeout=1m&read_timeout=1m&pool_size=1000"
}

// environment returns the complete environment for a process that uses s.
func environment(s *redistest.Server) []string {
	return []string{
		"PATH=" + os.Getenv("PATH"), "WARLOCK_REDIS=" + urlOf(s),
		"GORACE=atexit_sleep_ms=0 halt_on_error=1",
	}
}

// command returns a command that runs the program on s.
func command(s *redistest.Server, args ...string) *exec.Cmd {
	cmd := child.Self("")
	cmd.Args, cmd.Env = append([]string{"warlock"}, args...), environment(s)
	return cmd
}

// hold locks key as owner.
func hold(t *testing.T, s *redistest.Server, key, owner string) *warlock.Mutex {
	t.Helper()
	m := warlock.NewMutex(s.Client(), key, longTTL, warlock.WithOwner(owner))
	if err := m.LockContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	return m
}

// queue makes owner the only waiter for key until the test ends.
func queue(t *testing.T, s *redistest.Server, key, owner string) {
	t.Helper()
	m := warlock.NewMutex(s.Client(), key, longTTL, warlock.WithOwner(owner))
	go func() { _ = m.LockContext(t.Context()) }()
	wantLock(t, s, key, len(inspect(t, s, key).Holders), 1)
}

func inspect(t *testing.T, s *redistest.Server, key string) warlock.Status {
	t.Helper()
	status, err := warlock.Inspect(context.Background(), s.Admin, key)
	if err != nil {
		t.Fatal(err)
	}
	return status
}

// wantLock checks the number of holders and waiters. In real time, it polls for them.
func wantLock(t *testing.T, s *redistest.Server, key string, holders, waiters int) {
	t.Helper()
	const format = "%q has %d holders and %d waiters"
	cond := func() bool {
		status := inspect(t, s, key)
		return len(status.Holders) == holders && len(status.Waiting) == waiters
	}
	if redistest.InVirtualTime() {
		redistest.Within(t, 0, cond, format, key, holders, waiters)
	} else {
		redistest.Eventually(t, cond, format, key, holders, waiters)
	}
}

// fileOf returns the path of a new file that contains text.
func fileOf(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
