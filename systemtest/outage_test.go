package systemtest

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of servers that refuse every request, or lose keys or
// scripts.

// A trouble is something about a server that passes.
type trouble struct {
	name  string
	args  []string
	begin func(t *testing.T, s *redistest.Server)
	says  string // what TryLockContext's error says meanwhile
	end   func(t *testing.T, s *redistest.Server)
}

func config(pairs ...any) func(*testing.T, *redistest.Server) {
	return func(t *testing.T, s *redistest.Server) {
		t.Helper()
		s.Do(append([]any{"CONFIG", "SET"}, pairs...)...)
	}
}

var troubles = []trouble{
	{name: "LOADING", args: []string{"--key-load-delay", "2000", "--loading-process-events-interval-bytes", "1024", "--enable-debug-command", "yes"},
		begin: func(t *testing.T, s *redistest.Server) {
			s.Do("DEBUG", "POPULATE", 5000, "ballast", 100)
			s.Do("SAVE")
			s.Kill()
			s.Restart()
		}, says: "LOADING", end: config("key-load-delay", 0)},
	{name: "READONLY", begin: locktest.Command("REPLICAOF", "127.0.0.1", 1), says: "READONLY", end: locktest.Command("REPLICAOF", "NO", "ONE")},
	{name: "MASTERDOWN", args: []string{"--replica-serve-stale-data", "no"},
		begin: locktest.Command("REPLICAOF", "127.0.0.1", 1), says: "MASTERDOWN", end: locktest.Command("REPLICAOF", "NO", "ONE")},
	{name: "BUSY", args: []string{"--busy-reply-threshold", "1"},
		begin: func(t *testing.T, s *redistest.Server) {
			client := s.Client(locktest.NoRetries, func(o *redis.Options) { o.ReadTimeout = -1 })
			go client.Eval(context.WithoutCancel(t.Context()), "while true do end", nil) // until SCRIPT KILL
			redistest.Eventually(t, func() bool { return s.Admin.Ping(t.Context()).Err() != nil }, "the server is busy")
		}, says: "BUSY", end: locktest.Command("SCRIPT", "KILL")},
	{name: "OOM", begin: config("maxmemory", 1), says: "OOM", end: config("maxmemory", 0)},
	{name: "MISCONF", begin: func(t *testing.T, s *redistest.Server) { misconfigure(t, s) },
		says: "MISCONF", end: config("stop-writes-on-bgsave-error", "no")},
	{name: "NOREPLICAS", begin: config("min-replicas-to-write", 1), says: "NOREPLICAS", end: config("min-replicas-to-write", 0)},
	{name: "maxclients", begin: config("maxclients", 1), // the server says so, and closes: go-redis may see either
		says: "", end: config("maxclients", 1000)},
	{name: "connection refused", begin: func(t *testing.T, s *redistest.Server) { s.Kill() },
		says: "connection refused", end: func(t *testing.T, s *redistest.Server) { s.Restart() }},
}

// misconfigure makes a background save fail, after which the server takes no
// writes.
func misconfigure(t *testing.T, s *redistest.Server) {
	dir, err := s.Admin.ConfigGet(t.Context(), "dir").Result()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(dir["dir"]); err != nil {
		t.Fatal(err)
	}
	s.Do("CONFIG", "SET", "save", "3600 1")
	s.Do("BGSAVE")
	redistest.Eventually(t, func() bool { return s.Info("rdb_last_bgsave_status") == "err" }, "a save fails")
}

func TestTroubleIsWaitedOut(t *testing.T) {
	t.Parallel() // it mostly waits
	for _, c := range troubles {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := redistest.Start(t, c.args...)
			client := s.Client(locktest.NoRetries)
			count := redistest.CountScripts(client)
			m := warlock.NewMutex(client, locktest.Key, locktest.Long)
			c.begin(t, s)
			ok, err := m.TryLockContext(t.Context())
			if ok || err == nil {
				t.Fatalf("TryLockContext: %v, %v, want an error", ok, err)
			}
			locktest.Contains(t, err.Error(), c.says, `"invoice:42"`)
			if m.TryLock() {
				t.Error("TryLock succeeded")
			}
			count.Store(0)
			done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
			redistest.Eventually(t, func() bool { return count.Load() >= 3 }, "LockContext goes on trying")
			select {
			case err := <-done:
				t.Fatalf("LockContext gave up: %v", err)
			default:
			}
			c.end(t, s)
			if err := locktest.Wait(t, done, "LockContext returns"); err != nil {
				t.Fatalf("LockContext: %v", err)
			}
			locktest.Unlock(t, m)
		})
	}
}

func TestFullServer(t *testing.T) {
	s := redistest.Start(t)
	m, clock, _ := locktest.Counted(s)
	l := locktest.Lock(t, m)
	s.Do("CONFIG", "SET", "maxmemory", 1)
	first := l.Deadline()
	clock.Advance(locktest.Long / 3)
	redistest.Eventually(t, func() bool { return l.Deadline().After(first) }, "a full server renews")
	locktest.Unlock(t, m)
	locktest.OnlyFence(t, s)
}

// UnlockContext repeats a release that Redis refuses, and returns the refusal when its context
// has ended.
func TestUnlockReportsARefusal(t *testing.T) {
	t.Parallel() // it mostly waits
	for name, begin := range map[string]func(*testing.T, *redistest.Server){
		"MISCONF": misconfigure, "NOREPLICAS": config("min-replicas-to-write", 1), "READONLY": locktest.Command("REPLICAOF", "127.0.0.1", 1),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := redistest.Start(t)
			m := locktest.NewMutex(s, locktest.Long)
			locktest.Lock(t, m)
			begin(t, s)
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			err := m.UnlockContext(ctx)
			if err == nil || errors.Is(err, warlock.ErrLeaseLost) || errors.Is(err, warlock.ErrNotHeld) {
				t.Fatalf("UnlockContext: %v", err)
			}
			locktest.Contains(t, err.Error(), name, `"invoice:42"`)
			if m.Lease() != nil {
				t.Error("the Mutex still has a lease")
			}
		})
	}
}
