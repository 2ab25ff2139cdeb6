package systemtest

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of what no waiting mends: missing rights, and closed clients.

func TestWhatNoWaitingMends(t *testing.T) {
	user := func(rules ...any) func(*testing.T, *redistest.Server) {
		return locktest.Command(append([]any{"ACL", "SETUSER", "billing", "on", ">secret"}, rules...)...)
	}
	login := func(o *redis.Options) { o.Username, o.Password = "billing", "secret" }
	for _, c := range []struct {
		name   string
		begin  func(*testing.T, *redistest.Server)
		client func(*redis.Options)
		says   []string
	}{
		{"no password given", config("requirepass", "secret"), nil, []string{"unauthenticated", "username and password"}},
		{"wrong password", config("requirepass", "secret"), func(o *redis.Options) { o.Password = "wrong" }, []string{"WRONGPASS", "username and password"}},
		{"unknown user", user(), func(o *redis.Options) { o.Username, o.Password = "nobody", "secret" }, []string{"WRONGPASS"}},
		{"scripts denied", user("~*", "+@all", "-@scripting"), login, []string{"NOPERM", "EVALSHA"}},
		{"the key denied", user("~other:*", "+@all"), login, []string{"NOPERM", "EVALSHA", `on "invoice:42"`}},
		{"the fence denied", user("~"+locktest.Key, "+@all"), login, []string{"NOPERM", "EVALSHA", "warlock:{invoice:42}:fence"}},
		{"SET denied inside the script", user("~*", "+@all", "-set"), login, []string{"script", "SET"}},
		{"TIME denied inside the script", user("~*", "+@all", "-time"), login, []string{"script", "TIME"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := redistest.Start(t)
			c.begin(t, s)
			change := []func(*redis.Options){locktest.NoRetries}
			if c.client != nil {
				change = append(change, c.client)
			}
			m := warlock.NewMutex(s.Client(change...), locktest.Key, locktest.Long)
			err := m.LockContext(locktest.Within(t))
			if err == nil || errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("LockContext: %v, want an error at once", err)
			}
			locktest.Contains(t, err.Error(), append(c.says, "warlock: ", `"invoice:42"`)...)
			if ok, err := m.TryLockContext(locktest.Within(t)); ok || err == nil {
				t.Errorf("TryLockContext: %v, %v", ok, err)
			}
			locktest.Contains(t, locktest.PanicOf(m.Lock), c.says...)
			if n := s.Do("EXISTS", locktest.Key); n != int64(0) {
				t.Error("the key was left behind")
			}
		})
	}
}

// A password is changed, or a user made anew, while processes wait and hold. Waiters wait on,
// and say so. A release goes on until the server accepts the client again.
func TestAccessIsChanged(t *testing.T) {
	t.Parallel() // it mostly waits
	for name, c := range map[string]struct {
		before, after []any // rules of the user
		says          string
	}{
		"the password": {[]any{"resetpass", ">other"}, []any{"resetpass", ">secret"}, "WRONGPASS"},
		"the user":     {[]any{"reset"}, []any{"on", ">secret", "~*", "&*", "+@all"}, "WRONGPASS"},
		"the commands": {[]any{"-@scripting"}, []any{"+@all"}, "NOPERM"},
		"the keys":     {[]any{"resetkeys"}, []any{"~*"}, "NOPERM"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			s := redistest.Start(t)
			change := func(rules ...any) { s.Do(append([]any{"ACL", "SETUSER", "billing"}, rules...)...) }
			change("on", ">secret", "~*", "&*", "+@all")
			login := func(o *redis.Options) { o.Username, o.Password = "billing", "secret" }
			log, client := new(redistest.Log), s.Client(login)
			holder := warlock.NewMutex(s.Client(login), locktest.Key, locktest.Long)
			waiter := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithLogger(log.Logger()))
			locktest.Lock(t, holder)
			done := locktest.Result(func() error { waiter.Lock(); return nil })
			redistest.Eventually(t, func() bool { return locktest.Asleep(s) == 1 }, "the waiter sleeps")

			both := s.Admin.TxPipeline() // a request between the two would meet another error
			both.Do(t.Context(), append([]any{"ACL", "SETUSER", "billing"}, c.before...)...)
			both.Do(t.Context(), "CLIENT", "KILL", "USER", "billing")
			if _, err := both.Exec(t.Context()); err != nil {
				t.Fatal(err)
			}
			redistest.Eventually(t, func() bool { return log.Count("trying again") > 0 }, "the waiter says so")
			locktest.Contains(t, log.String(), c.says, "accepted before")
			ended, cancel := context.WithCancel(t.Context()) // the release goes on without the call
			cancel()
			if err := holder.UnlockContext(ended); !errors.Is(err, warlock.ErrUnavailable) {
				t.Errorf("UnlockContext: %v, want ErrUnavailable", err)
			}
			if err := warlock.NewMutex(s.Client(login), locktest.Key, locktest.Long).LockContext(locktest.Within(t)); err == nil ||
				errors.Is(err, warlock.ErrUnavailable) {
				t.Errorf("a client that was never accepted: %v, want an error at once", err)
			}
			change(c.after...)
			locktest.Wait(t, done, "the waiter has the lock")
			locktest.Unlock(t, waiter)
		})
	}
}

// In a batch, an id whose key is denied fails, names its key, and leaves none of the other
// ids locked.
func TestDeniedKeyInABatch(t *testing.T) {
	s := redistest.Start(t)
	s.Do("ACL", "SETUSER", "billing", "on", ">secret", "+@all", "&*",
		"~"+locktest.Prefix+"a*", "~warlock:{"+locktest.Prefix+"a*")
	client := s.Client(func(o *redis.Options) { o.Username, o.Password = "billing", "secret" })
	k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long)
	for range 2 { // the second time, the server knows the script
		unlock, err := k.LockAll(locktest.Within(t), "a1", "a2", "a3")
		if err != nil {
			t.Fatal(err)
		}
		unlock()
	}
	_, err := k.LockAll(locktest.Within(t), "a1", "a2", "b")
	if err == nil || errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("LockAll with an id that is denied: %v, want an error at once", err)
	}
	locktest.Contains(t, err.Error(), "NOPERM", `"`+locktest.Prefix+`b"`)
	locktest.Unused(t, k)
	locktest.OnlyFence(t, s)
}

// The server carries a request out, and its answer is lost. Then the client may not publish
// any more, so the process asks by another ID. It releases the first ID, which has the lock.
func TestIDThatIsReplacedIsReleased(t *testing.T) {
	s := redistest.Start(t)
	s.Do("ACL", "SETUSER", "billing", "on", ">secret", "~*", "&*", "+@all")
	line := new(redistest.Line)
	m := warlock.NewMutex(line.Client(s, locktest.NoRetries, func(o *redis.Options) {
		o.Username, o.Password = "billing", "secret"
	}), locktest.Key, locktest.Long)
	locktest.LockOnce(t, locktest.NewMutex(s, locktest.Long)) // the server knows the scripts
	line.Break(func(n int) redistest.Fault {
		if n == 1 {
			return redistest.Cut
		}
		if n == 2 {
			s.Do("ACL", "SETUSER", "billing", "-publish")
		}
		return redistest.None
	})
	id := locktest.Lock(t, m).ID() // long before the ttl of the first ID is over
	if !strings.Contains(id, "m/") {
		t.Errorf("the ID %s does not say that the client may not publish", id)
	}
	locktest.Unlock(t, m)
	locktest.OnlyFence(t, s)
}
