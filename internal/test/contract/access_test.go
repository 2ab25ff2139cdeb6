package contract_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// setBilling applies ACL rules to the user of asBilling, who starts with all rights.
func setBilling(s *redistest.Server, rules ...any) {
	all := []any{"ACL", "SETUSER", "billing", "reset", "on", ">secret", "~*", "allchannels", "+@all"}
	s.Do(append(all, rules...)...)
}

func asBilling(o *redis.Options) { o.Username, o.Password = "billing", "secret" }

// A client that the server has never accepted gets a permanent error, with advice.
func TestDeniedAccessIsPermanent(t *testing.T) {
	const login = "username and password"
	for name, c := range map[string]struct {
		user, password string
		rules          []any
		says           []string
	}{
		"no password":    {"", "", nil, []string{"unauthenticated", login}},
		"wrong password": {"", "wrong", nil, []string{"WRONGPASS", login}},
		"unknown user":   {"nobody", "secret", nil, []string{"WRONGPASS"}},
		"scripts":        {"billing", "secret", []any{"-@scripting"}, []string{"NOPERM", "EVALSHA"}},
		"the key": {"billing", "secret", []any{"resetkeys", "~other:*"},
			[]string{"NOPERM", "EVALSHA", `on "invoice:42"`}},
		"the fence": {"billing", "secret", []any{"resetkeys", "~" + locktest.Key},
			[]string{"NOPERM", "EVALSHA", "warlock:{invoice:42}:fence"}},
		"SET in the script":  {"billing", "secret", []any{"-set"}, []string{"script", "SET"}},
		"TIME in the script": {"billing", "secret", []any{"-time"}, []string{"script", "TIME"}},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				setBilling(s, c.rules...)
				s.Do("CONFIG", "SET", "requirepass", "secret")
				failsPermanently(t, s, func(o *redis.Options) {
					o.Username, o.Password = c.user, c.password
				}, c.says...)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// A user's password or rights change while processes wait and hold. The waiter logs that and
// waits on. The release is retried until the server accepts the client again.
func TestAccessIsChanged(t *testing.T) {
	for name, c := range map[string]struct {
		rules []any
		says  string
	}{
		"the password": {[]any{"resetpass", ">other"}, "WRONGPASS"},
		"the user":     {[]any{"reset"}, "WRONGPASS"},
		"the commands": {[]any{"-@scripting"}, "NOPERM"},
		"the keys":     {[]any{"resetkeys"}, "NOPERM"},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				testAccessIsChanged(t, s, c.rules, c.says)
			})
		})
	}
}

func testAccessIsChanged(t *testing.T, s *redistest.Server, rules []any, says string) {
	setBilling(s)
	log := new(redistest.Log)
	newMutex := func(opts ...warlock.Option) *warlock.Mutex {
		return warlock.NewMutex(s.Client(asBilling, retryAtOnce), locktest.Key, locktest.LongTTL, opts...)
	}
	holder, waiter := newMutex(), newMutex(warlock.WithLogger(log.Logger()))
	holder.Lock()
	locked := goCall(t.Context(), waiter.LockContext)
	awaitSleepers(t, s, 1)

	s.Link.Freeze() // no request comes between the two commands
	setBilling(s, rules...)
	s.Do("CLIENT", "KILL", "USER", "billing")
	s.Link.Thaw()
	time.Sleep(backoff.Min) // a request that meets the closed connection is repeated
	s.WaitIdle()
	locktest.Contains(t, log.String(), "retrying", says, "accepted before")
	err := returnsAfter(deadlineIn(t, 0), t, unlockTimeout, holder.UnlockContext)
	mustMatch(t, err, warlock.ErrUnavailable)
	mustNotMatch(t, returnsAfter(t.Context(), t, 0, newMutex().LockContext), warlock.ErrUnavailable)

	setBilling(s)
	succeedsBy(t, 2*maxPoll, locked) // a pause of the release, and one of the waiter
	locktest.Unlock(t, waiter)
}

// The error of a batch names the key that is denied, and the other ids do not stay locked.
func TestDeniedKeyInABatch(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		setBilling(s, "resetkeys", "~invoice:a*", "~warlock:{invoice:a*")
		k := warlock.NewKeyed(s.Client(asBilling), locktest.Prefix, locktest.LongTTL)
		for range 2 { // the second time, the server has the script
			unlock, err := k.LockAll(t.Context(), "a1", "a2", "a3")
			if err != nil {
				t.Fatal(err)
			}
			unlock()
		}
		err := returnsAfter(t.Context(), t, 0, lockAllCall(k, "a1", "a2", "b"))
		mustNotMatch(t, err, warlock.ErrUnavailable)
		locktest.Contains(t, err.Error(), "NOPERM", `"invoice:b"`)
		locktest.AssertUnused(t, k)
		locktest.AssertOnlyFences(t, s)
	})
}

// lockAllCall returns a call that locks ids, and keeps them.
func lockAllCall(k *warlock.Keyed, ids ...string) func(context.Context) error {
	return func(ctx context.Context) error { _, err := k.LockAll(ctx, ids...); return err }
}

// The script fails after its writes, because the user may not read the queue. What it has written
// expires.
func TestPromiseNothingIsLeftOfADeniedWait(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		setBilling(s, "-zrange")
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		m := warlock.NewMutex(s.Client(asBilling), locktest.Key, locktest.LongTTL)
		mustNotMatch(t, m.LockContext(locktest.Context(t)), context.DeadlineExceeded)
		for _, key := range s.Keys() {
			if s.Do("PTTL", key) == int64(-1) {
				t.Errorf("%s never expires", key)
			}
		}
	})
}

// wantMute fails the test unless the ID of l says that its client may not publish.
func wantMute(t *testing.T, l *warlock.Lease) {
	t.Helper()
	if !strings.Contains(l.ID(), "m/") {
		t.Errorf("the ID %s does not say that the client may not publish", l.ID())
	}
}

// A request is granted, and its reply is lost. Then the client may no longer publish, so it
// changes its ID. It has to release the first ID, which holds the lock.
func TestIDThatIsReplacedIsReleased(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		setBilling(s)
		cacheScripts(t, s)
		m := warlock.NewMutex(s.Client(failFast, asBilling), locktest.Key, locktest.LongTTL)
		s.Link.Break(func(n int) redistest.Fault {
			if n == 1 {
				return redistest.Disconnected
			}
			s.Do("ACL", "SETUSER", "billing", "-publish")
			return redistest.None
		})
		succeedsBy(t, minPoll, goCall(t.Context(), m.LockContext))
		wantMute(t, m.Lease())
		locktest.Unlock(t, m)
		locktest.AssertOnlyFences(t, s)
	})
}

// If the first request of a client gets no reply, a later one finds out that it may not publish.
func TestPublishIsCheckedUntilRedisReplies(t *testing.T) {
	for name, timeout := range map[string]time.Duration{"lost": time.Hour, "not sent": 0} {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				setBilling(s, "resetchannels")
				client := s.Client(failFast, asBilling)
				s.Link.BreakFirst(1, redistest.Dropped)
				first := warlock.NewMutex(client, "other", locktest.LongTTL, warlock.WithRetry(1, 0))
				mustNotMatch(t, first.LockContext(deadlineIn(t, timeout)))
				s.Link.Break(nil)

				m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
				wantMute(t, locktest.Lock(t, m))
				next := goCall(t.Context(), locktest.NewMutex(s, locktest.LongTTL).LockContext)
				locktest.WaitQueued(t, s, 1)
				locktest.Unlock(t, m)
				succeedsBy(t, minPoll+2*minPoll, next) // it polls, and has asked twice
			})
		})
	}
}
