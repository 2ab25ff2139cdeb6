package systemtest

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// uses has what a client asks of a lock that is free, or that a stranger holds for a moment.
var uses = map[string]func(ctx context.Context, s *redistest.Server, client *redis.Client) error{
	"writes": func(ctx context.Context, _ *redistest.Server, client *redis.Client) error {
		return warlock.NewMutex(client, locktest.Key, locktest.Long).Do(ctx, nothing)
	},
	"reads": func(ctx context.Context, _ *redistest.Server, client *redis.Client) error {
		return warlock.NewRWMutex(client, locktest.Key, locktest.Long).RDo(ctx, nothing)
	},
	"waits": func(ctx context.Context, s *redistest.Server, client *redis.Client) error {
		if err := client.Ping(ctx).Err(); err != nil && !strings.Contains(err.Error(), "NOPERM") { // it connects
			return err
		}
		s.Do("SET", locktest.Key, "a stranger", "PX", 1000)
		return warlock.NewMutex(client, locktest.Key, locktest.Long).Do(ctx, nothing)
	},
}

func nothing(context.Context) error { return nil }

// asUser returns a server, a client whose user may do all, and a function that changes the user.
func asUser(t *testing.T) (s *redistest.Server, client *redis.Client, change func(rules ...any)) {
	s = redistest.Start(t)
	change = func(rules ...any) { s.Do(append([]any{"ACL", "SETUSER", "billing"}, rules...)...) }
	change("on", ">secret", "~*", "&*", "+@all")
	return s, s.Client(func(o *redis.Options) { o.Username, o.Password = "billing", "secret" }), change
}

// What was allowed once is denied, as while a user is being changed. Calls wait until it is
// allowed again.
func TestCommandThatWasAllowedOnce(t *testing.T) {
	for _, rule := range []string{
		"@all", "@scripting", "@write", "@read", "@keyspace", "@sortedset", "@hash", "@string", "@fast", "@slow",
		"set", "time", "zcard", "unlink", "hset", "zadd", "get",
	} {
		for name, use := range uses {
			t.Run(name+" without "+rule, func(t *testing.T) {
				t.Parallel() // it mostly waits
				s, client, change := asUser(t)
				if err := use(t.Context(), s, client); err != nil {
					t.Fatal(err)
				}
				change("-" + rule)
				done := locktest.Result(func() error { return use(locktest.Within(t), s, client) })
				select {
				case err := <-done:
					if err != nil {
						t.Errorf("while it is denied: %v", err)
					}
					return // it needs none of them
				case <-time.After(300 * time.Millisecond):
				}
				change("+@all")
				if err := locktest.Wait(t, done, "the call ends"); err != nil {
					t.Errorf("when it is allowed again: %v", err)
				}
			})
		}
	}
}

// What is wrong with a client's address or its options is named as what it is.
func TestWrongOptionsAreNamed(t *testing.T) {
	s := redistest.Start(t)
	for name, c := range map[string]struct {
		rules  []any
		change func(*redis.Options)
		says   []string
	}{
		"a DB":          {[]any{"-select"}, func(o *redis.Options) { o.DB = 1 }, []string{"'select'", "allow the user SELECT, or give the client no DB"}},
		"a client name": {[]any{"-client|setname"}, func(o *redis.Options) { o.ClientName = "billing" }, []string{"'client", "allow the user CLIENT SETNAME, or"}},
		"a Sentinel":    {nil, func(o *redis.Options) { o.Addr = s.StartSentinel("invoices").Addr }, []string{"Sentinel's", "NewFailoverClient"}},
	} {
		t.Run(name, func(t *testing.T) {
			s.Do(append([]any{"ACL", "SETUSER", "default", "+@all"}, c.rules...)...)
			client := s.Client(func(o *redis.Options) { o.Protocol = 2 }, c.change, locktest.NoRetries)
			err := warlock.NewMutex(client, locktest.Key, locktest.Long).LockContext(locktest.Within(t))
			if err == nil || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, warlock.ErrUnavailable) {
				t.Fatalf("LockContext: %v, want an error at once", err)
			}
			locktest.Contains(t, err.Error(), c.says...)
		})
	}
	s.Do("ACL", "SETUSER", "default", "+@all")
	t.Run("a cluster's nodes", func(t *testing.T) {
		s := redistest.StartNode(t)
		s.Do("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
		s.Do("ACL", "SETUSER", "billing", "on", ">secret", "~*", "&*", "+@all", "-cluster")
		client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{s.Addr}, Username: "billing", Password: "secret"})
		defer client.Close()
		err := warlock.NewMutex(client, locktest.Key, locktest.Long).LockContext(locktest.Within(t))
		if err == nil || errors.Is(err, warlock.ErrUnavailable) {
			t.Fatalf("LockContext: %v, want an error at once", err)
		}
		locktest.Contains(t, err.Error(), "allow the user CLUSTER SHARDS")
	})
}
