package systemtest

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// awaitDenials waits until s has denied n commands. Its log has one entry for equal denials.
func awaitDenials(t *testing.T, s *redistest.Server, n int64) {
	t.Helper()
	redistest.Eventually(t, func() bool {
		entries, err := s.Admin.ACLLog(t.Context(), 100).Result()
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			if e.Count >= n {
				return true
			}
		}
		return false
	}, "the denied request is retried")
}

// A user loses commands around an unlock. The release is retried until they are back. The call
// waits for that if the client has run the command before, and otherwise returns the denial.
func TestDeniedReleaseIsRetried(t *testing.T) {
	for _, c := range []struct {
		rule    string
		earlier int    // unlocks
		names   string // in the error; "": the call waits
	}{
		{"-del", 1, ""}, {"-@write", 1, ""}, {"-@keyspace", 1, ""},
		{"-@sortedset", 1, "ZRANGE"}, {"-del", 0, "DEL"},
	} {
		t.Run(c.rule+" "+c.names, func(t *testing.T) {
			t.Parallel()
			s, client, change := asUser(t)
			m := warlock.NewMutex(client, locktest.Key, locktest.Long)
			for range c.earlier {
				locktest.LockOnce(t, m)
			}
			locktest.Lock(t, m)
			change(c.rule)
			done := locktest.Result(func() error { return m.UnlockContext(t.Context()) })
			if c.names != "" {
				err := locktest.Wait(t, done, "the unlock returns")
				if err == nil || !strings.Contains(err.Error(), "allow the user "+c.names) {
					t.Fatalf("unlock: %v, want the denial of %s", err, c.names)
				}
			}
			awaitDenials(t, s, 3)
			change("+@all")
			if c.names != "" {
				free := func() bool { return s.Get(locktest.Key) == "" }
				redistest.Eventually(t, free, "the lock is released")
			} else if err := locktest.Wait(t, done, "the unlock returns"); err != nil {
				t.Fatalf("when the commands are back: %v", err)
			}
			if ok, err := m.TryLockContext(t.Context()); !ok || err != nil {
				t.Fatalf("try: %v, %v, want the lock", ok, err)
			}
			locktest.Unlock(t, m)
		})
	}
}

// The first release of a client is denied. That is no permanent error for the calls behind it,
// because the lock becomes free either way.
func TestCallBehindADeniedRelease(t *testing.T) {
	t.Parallel()
	_, client, change := asUser(t)
	m := warlock.NewMutex(client, locktest.Key, locktest.Long)
	locktest.Lock(t, m)
	change("-del")
	if err := m.UnlockContext(t.Context()); err == nil {
		t.Fatal("the denied unlock succeeded")
	}
	_, err := m.TryLockContext(t.Context())
	if !errors.Is(err, warlock.ErrUnavailable) {
		t.Fatalf("try: %v, want ErrUnavailable", err)
	}
	locktest.Contains(t, err.Error(), "allow the user DEL")
	change("+del")
	locktest.LockOnce(t, m)
}

// The servers of a quorum deny a client DEL, whether or not they have run it for the client.
func TestDeniedReleaseIsRetriedOnAQuorum(t *testing.T) {
	t.Parallel()
	t.Run("first unlock", func(t *testing.T) { deniedOnAQuorum(t, 0) })
	t.Run("second unlock", func(t *testing.T) { deniedOnAQuorum(t, 1) })
}

func deniedOnAQuorum(t *testing.T, earlierUnlocks int) {
	t.Parallel()
	servers := startACLQuorum(t)
	m := warlock.NewQuorumMutex(servers.admins, locktest.Key, locktest.Long)
	held := func(i int) bool {
		return servers.admins[i].Exists(t.Context(), locktest.Key).Val() > 0
	}
	await := func(want bool) {
		for i := range servers.all {
			redistest.Eventually(t, func() bool { return held(i) == want }, "held is %v", want)
		}
	}
	for range earlierUnlocks {
		locktest.Lock(t, m)
		await(true)
		locktest.Unlock(t, m)
		await(false)
	}
	locktest.Lock(t, m)
	await(true)
	for _, s := range servers.all {
		s.Do("ACL", "SETUSER", "admin", "-del")
	}
	done := locktest.Result(func() error { return m.UnlockContext(t.Context()) })
	for i, s := range servers.all {
		awaitDenials(t, s, 3)
		s.Do("ACL", "SETUSER", "admin", "+del")
		redistest.Eventually(t, func() bool { return !held(i) }, "it is released")
	}
	_ = locktest.Wait(t, done, "the unlock returns") // it may have failed
}

// A waiter loses a command that its earlier attempts have run. It warns, and keeps waiting.
func TestDeniedWaiterKeepsWaiting(t *testing.T) {
	for _, command := range []string{"PEXPIRE", "ZSCORE"} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			s, client, change := asUser(t)
			holder := locktest.NewMutex(s, locktest.Long)
			locktest.Lock(t, holder)
			clock, log := clockwork.NewFakeClock(), new(redistest.Log)
			m := warlock.NewMutex(client, locktest.Key, locktest.Long,
				warlock.WithClock(clock), warlock.WithLogger(log.Logger()))
			done := locktest.Result(func() error { return m.Do(context.Background(), nothing) })
			await := func(what string, cond func() bool) {
				redistest.Eventually(t, func() bool {
					clock.Advance(time.Second)
					return len(done) > 0 || cond()
				}, "%s", what)
			}
			await("the waiter has retried", func() bool { return hasRun(t, s.Admin, "zscore") })
			change("-" + command)
			s.Do("PEXPIRE", "warlock:{"+locktest.Key+"}:waiters", locktest.Long.Milliseconds()/2)
			await("it warns", func() bool { return log.Count("allow the user "+command) > 0 })
			change("+@all")
			locktest.Unlock(t, holder)
			await("it has the lock", func() bool { return false })
			if err := <-done; err != nil {
				t.Error(err)
			}
		})
	}
}

func hasRun(t *testing.T, admin *redis.Client, command string) bool {
	return strings.Contains(admin.Info(t.Context(), "commandstats").Val(), "cmdstat_"+command+":")
}
