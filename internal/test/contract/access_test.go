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

// setBilling resets the user "billing" to full permissions, then applies rules.
func setBilling(s *redistest.Server, rules ...any) {
	all := []any{"ACL", "SETUSER", "billing", "reset", "on", ">secret", "~*", "allchannels", "+@all"}
	s.Do(append(all, rules...)...)
}

func asBilling(o *redis.Options) { o.Username, o.Password = "billing", "secret" }

// A client that the server has never accepted gets a permanent error with advice.
func TestDeniedAccessIsPermanent(t *testing.T) {
	const login = "username and password"
	for name, c := range map[string]struct {
		user, password string
		rules          []any
		wantText       []string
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
				}, c.wantText...)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// A user's password or permissions change during a hold and a wait. The waiter logs it
// and keeps waiting; the release is retried until access is restored.
func TestCredentialsChangeWhileInUse(t *testing.T) {
	for name, c := range map[string]struct {
		rules    []any
		wantText string
	}{
		"the password": {[]any{"resetpass", ">other"}, "WRONGPASS"},
		"the user":     {[]any{"reset"}, "WRONGPASS"},
		"the commands": {[]any{"-@scripting"}, "NOPERM"},
		"the keys":     {[]any{"resetkeys"}, "NOPERM"},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				testCredentialsChange(t, s, c.rules, c.wantText)
			})
		})
	}
}

func testCredentialsChange(t *testing.T, s *redistest.Server, rules []any, wantText string) {
	setBilling(s)
	log := new(redistest.Log)
	newMutex := func(opts ...warlock.Option) *warlock.Mutex {
		return warlock.NewMutex(s.Client(asBilling, retryAtOnce), locktest.Key, locktest.LongTTL, opts...)
	}
	holder, waiter := newMutex(), newMutex(warlock.WithLogger(log.Logger()))
	holder.Lock()
	locked := goCall(t.Context(), waiter.LockContext)
	waitSubscribed(t, s, 1)

	s.Link.Freeze() // so that no request runs between the next two commands
	setBilling(s, rules...)
	s.Do("CLIENT", "KILL", "USER", "billing")
	s.Link.Thaw()
	time.Sleep(backoff.Min) // a request that hits the closed connection is retried
	s.WaitIdle()
	locktest.Contains(t, log.String(), "retrying", wantText, "accepted before")
	err := returnsAfter(deadlineIn(t, 0), t, unlockTimeout, holder.UnlockContext)
	mustMatch(t, err, warlock.ErrUnavailable)
	mustNotMatch(t, returnsAfter(t.Context(), t, 0, newMutex().LockContext), warlock.ErrUnavailable)

	setBilling(s)
	succeedsBy(t, 2*maxPoll, locked) // one backoff for the release, one for the waiter
	locktest.Unlock(t, waiter)
}

// A batch's error names the denied key, and the other IDs are not left locked.
func TestDeniedKeyInABatch(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		setBilling(s, "resetkeys", "~invoice:a*", "~warlock:{invoice:a*")
		k := warlock.NewKeyed(s.Client(asBilling), locktest.Prefix, locktest.LongTTL)
		for range 2 { // the second round runs with the script cached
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

// lockAllCall returns a call that locks ids and never unlocks them.
func lockAllCall(k *warlock.Keyed, ids ...string) func(context.Context) error {
	return func(ctx context.Context) error { _, err := k.LockAll(ctx, ids...); return err }
}

// The script fails after its writes because the user may not read the queue.
// Every key that it wrote must still expire.
func TestPromiseDeniedWaitLeaksNoKeys(t *testing.T) {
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

// wantNoPublishFlag checks that l's ID marks its client as unable to publish.
func wantNoPublishFlag(t *testing.T, l *warlock.Lease) {
	t.Helper()
	if !strings.Contains(l.ID(), "m/") {
		t.Errorf("the ID %s does not say that the client may not publish", l.ID())
	}
}

// A request is granted but its reply is lost. The client then loses PUBLISH and
// switches to a new ID, so it must release the first ID, which holds the lock.
func TestReplacedIDIsReleased(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		setBilling(s)
		cacheScripts(t, s)
		m := warlock.NewMutex(s.Client(failFast, asBilling), locktest.Key, locktest.LongTTL)
		s.Link.InjectFaults(func(n int) redistest.Fault {
			if n == 1 {
				return redistest.Disconnected
			}
			s.Do("ACL", "SETUSER", "billing", "-publish")
			return redistest.NoFault
		})
		succeedsBy(t, minPoll, goCall(t.Context(), m.LockContext))
		wantNoPublishFlag(t, m.Lease())
		locktest.Unlock(t, m)
		locktest.AssertOnlyFences(t, s)
	})
}

// If a client's first request gets no reply, a later one checks for PUBLISH.
func TestPublishIsCheckedUntilRedisReplies(t *testing.T) {
	for name, timeout := range map[string]time.Duration{"lost": time.Hour, "not sent": 0} {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				setBilling(s, "resetchannels")
				client := s.Client(failFast, asBilling, func(o *redis.Options) {
					o.Dialer = redistest.NoPoolChecks.DialHook(o.Dialer)
				})
				s.Link.FailNext(1, redistest.Dropped)
				first := warlock.NewMutex(client, "other", locktest.LongTTL, warlock.WithRetry(1, 0))
				mustNotMatch(t, first.LockContext(deadlineIn(t, timeout)))
				s.Link.InjectFaults(nil)

				m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
				wantNoPublishFlag(t, locktest.Lock(t, m))
				next := goCall(t.Context(), locktest.NewMutex(s, locktest.LongTTL).LockContext)
				locktest.WaitQueued(t, s, 1)
				locktest.Unlock(t, m)
				succeedsBy(t, minPoll+2*minPoll, next) // its first two polling intervals
			})
		})
	}
}
