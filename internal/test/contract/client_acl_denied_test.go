package contract_test

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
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
		"no password":    {"", "", nil, []string{"NOAUTH", login}},
		"wrong password": {"", "wrong", nil, []string{"WRONGPASS", login}},
		"scripts":        {"billing", "secret", []any{"-@scripting"}, []string{"NOPERM", "EVALSHA"}},
		"the key": {"billing", "secret", []any{"resetkeys", "~other:*"},
			[]string{"NOPERM", "EVALSHA", `on "invoice:42"`}},
		"the fence": {"billing", "secret", []any{"resetkeys", "~" + locktest.Key},
			[]string{"NOPERM", "EVALSHA", "warlock:{invoice:42}:fence"}},
		"SET in the script": {"billing", "secret", []any{"-set"}, []string{"script", "SET"}},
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

// If a client option needs a denied command, the call fails at once and names it.
func TestDeniedOptionsAreNamed(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		setBilling(s, "-select", "-client", "-cluster")
		for wantText, client := range map[string]redis.UniversalClient{
			"allow the user SELECT, or leave DB unset": s.Client(asBilling,
				func(o *redis.Options) { o.Protocol, o.DB = 2, 1 }),
			"allow the user CLIENT SETNAME, or": s.Client(asBilling,
				func(o *redis.Options) { o.Protocol, o.ClientName = 2, "billing" }),
			"allow the user CLUSTER": clusterClientOf(t, s, func(o *redis.ClusterOptions) {
				o.Username, o.Password = locktest.User, locktest.Password
				o.MinRetryBackoff, o.MaxRetryBackoff = -1, -1
			}),
		} {
			m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
			err := returnsAfter(t.Context(), t, 0, m.LockContext)
			mustNotMatch(t, err, warlock.ErrUnavailable)
			locktest.Contains(t, err.Error(), wantText)
		}
	})
}
