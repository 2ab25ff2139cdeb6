package contract_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests use wrapped clients and hooks that rewrite keys. systemtest
// covers the same for Sentinel and Cluster.

const app = "app:"

// Neither a key prefix hook nor a wrapper changes a result in the plain-use
// matrix. The hook is tested with every call, the wrapper with two.
func TestPlainUseWithCustomClients(t *testing.T) {
	want := plainMatrix(t)
	hooked := func(c *redis.Client) redis.UniversalClient { return redistest.Prefixed(c, app) }
	wrapper := func(c *redis.Client) redis.UniversalClient { return wrap(c) }
	for _, call := range plainCalls {
		checkRowOfClient(t, want, call, "Keyed", plainVariant{client: hooked, prefix: app})
		if call.name == "LockContext" || call.name == "TryRLockContext" {
			checkRowOfClient(t, want, call, "RWMutex", plainVariant{client: wrapper})
		}
	}
}

// The plain-use matrix is the same on a server that lacks the newer options of commands.
func TestPlainUseOnOldRedis(t *testing.T) {
	want := plainMatrix(t)
	old := func(c *redis.Client) redis.UniversalClient { return redistest.AsOldRedis(c) }
	for _, call := range plainCalls {
		checkRowOfClient(t, want, call, "Keyed", plainVariant{client: old})
	}
}

// plainMatrix returns the expected cells, for a test that does not depend on the server.
func plainMatrix(t *testing.T) map[string]string {
	redistest.SkipUnlessLong(t)
	if os.Getenv("WARLOCK_REDIS_SERVER") != "" {
		t.Skip("the results do not depend on the server")
	}
	text, err := os.ReadFile("testdata/plain.txt")
	if err != nil {
		t.Fatal(err)
	}
	return maps.Collect(plainCells(string(text)))
}

// checkRowOfClient makes a call on three goroutines at once, in each state of the lock.
func checkRowOfClient(
	t *testing.T, want map[string]string, call plainCall, kind string, variant plainVariant,
) {
	for _, state := range plainStates {
		name := "three goroutines at once, " + call.name + ", " + state.name
		t.Run(kind+", "+name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				c := &plainCell{s: s, kind: kind, variant: variant, id: locktest.ID}
				if got := c.fill(t, call, state, 1, 3); got != want[name] {
					t.Errorf("got %q, want %q as in testdata/plain.txt\n%s", got, want[name], &c.log)
				}
			})
		})
	}
}

func sampledVariants() map[string]redistest.Variant {
	return redistest.Sample(redistest.Variants,
		"hook", "hook that copies, without pipelines", "wrapper with its own methods")
}

// inEachVariant runs test in a bubble for each variant of a client.
func inEachVariant(t *testing.T, test func(*testing.T, *redistest.Server, redistest.Variant)) {
	for name, variant := range sampledVariants() {
		if strings.HasPrefix(name, "AutoPipeliner") { // it shares timers between bubbles
			continue
		}
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, variant) })
		})
	}
}

// prefixedOnce fails the test unless each key on s has the prefix exactly once.
func prefixedOnce(t *testing.T, s *redistest.Server) {
	t.Helper()
	for _, key := range s.Keys() {
		if !strings.HasPrefix(key, app) || strings.Count(key, app) != 1 {
			t.Fatalf("the server has the key %q", key)
		}
	}
}

// A command that the library resends, for any reason, is prefixed only once.
func TestResentCommandsArePrefixedOnce(t *testing.T) {
	for _, failure := range []error{
		serverError("READONLY You can't write against a read only replica."),
		serverError("LOADING Redis is loading the dataset in memory"),
		serverError("NOSCRIPT No matching script."),
		os.ErrDeadlineExceeded,
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := redistest.Prefixed(s.Client(), app)
			var fails atomic.Bool
			client.AddHook(failingBatch(&fails, failure))
			k := warlock.NewKeyed(client, locktest.Prefix, time.Minute)
			mustMatch(t, k.Do(t.Context(), "warm", noWork), nil)
			failNextBatch := func() {
				if fails.Swap(true) {
					t.Fatalf("no batch has failed with %v", failure)
				}
				prefixedOnce(t, s)
			}
			failNextBatch() // the acquisition
			mustMatch(t, k.DoAll(t.Context(), numberedIDs(8), func(context.Context) error {
				failNextBatch() // a renewal
				time.Sleep(90 * time.Second)
				failNextBatch() // the release
				return nil
			}), nil)
			failNextBatch()
			locktest.AssertOnlyFences(t, s)
		})
	}
}

func isFence(key string) bool { return strings.HasSuffix(key, ":fence") }

// failingBatch returns a hook that fails the next batch of scripts once fails is set.
func failingBatch(fails *atomic.Bool, failure error) redistest.Hook {
	return redistest.Hook{
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			if !redistest.IsScript(cmds[0]) || redistest.IsEcho(cmds[0]) || !fails.Swap(false) {
				return next(ctx, cmds)
			}
			for _, cmd := range cmds {
				cmd.SetErr(failure)
			}
			return failure
		},
	}
}

// Leases are renewed and released while the application has exhausted the pool.
func TestExhaustedPoolWithCustomClients(t *testing.T) {
	inEachVariant(t, func(t *testing.T, s *redistest.Server, variant redistest.Variant) {
		if strings.HasSuffix(t.Name(), "without_pipelines") {
			t.Skip("only pipelines have a separate pool")
		}
		plain := s.Client(func(o *redis.Options) { o.PoolSize = 1 })
		m := warlock.NewMutex(variant(plain, app), locktest.Key, time.Second)
		locktest.LockOnce(t, m)
		program := plain.Conn()
		defer program.Close()
		mustMatch(t, program.Ping(t.Context()).Err(), nil) // takes the connection
		locktest.Lock(t, m)
		time.Sleep(3 * time.Second)
		prefixedOnce(t, s)
		locktest.Unlock(t, m)
	})
}

// A notification carries the key as the server stores it. A grant to an ID that
// no longer waits must be released under that key, without a second prefix.
func TestOrphanedGrantWithAPrefix(t *testing.T) {
	inEachVariant(t, func(t *testing.T, s *redistest.Server, variant redistest.Variant) {
		s.Do("SET", app+"other", "another", "PX", 60000)
		client := variant(s.Client(), app)
		waiter := warlock.NewMutex(client, "other", locktest.LongTTL)
		go func() { _ = waiter.LockContext(t.Context()) }() // keeps the subscriber active
		time.Sleep(time.Second)
		orphan := endedID(t, client)
		s.Do("SET", app+locktest.Key, orphan, "PX", 60000)
		s.Do("PUBLISH", locktest.Channels(t, s)[0], orphan+" 1 7 "+app+locktest.Key)
		time.Sleep(time.Millisecond)
		if got := s.Get(app + locktest.Key); got != "" {
			t.Errorf("the lock is still held by %q", got)
		}
	})
}

// endedID returns an ID that client has used and released.
func endedID(t *testing.T, client redis.UniversalClient) string {
	m := warlock.NewMutex(client, "ended", locktest.LongTTL)
	defer locktest.Unlock(t, m)
	return locktest.Lock(t, m).ID()
}

// A quorum of clients with a prefix excludes, renews and hands off.
func TestQuorumWithAPrefix(t *testing.T) {
	redistest.SkipUnlessAllCases(t)
	inEachVariant(t, func(t *testing.T, s *redistest.Server, variant redistest.Variant) {
		servers := []*redistest.Server{s, redistest.StartInBubble(t), redistest.StartInBubble(t)}
		process := func() *warlock.Keyed {
			var clients []redis.UniversalClient
			for _, s := range servers {
				clients = append(clients, variant(s.Client(), app))
			}
			return warlock.NewQuorumKeyed(clients, locktest.Prefix, time.Second, warlock.QuorumPersistent())
		}
		first, second, ids := process(), process(), []string{"a", "b", "c", "d", "e", "f"}
		unlock := lockAllOf(t, first, ids)
		const hold = 1100 * time.Millisecond // longer than the TTL
		const nextPoll = 4 * time.Second / 3
		began := time.Now()
		time.AfterFunc(hold, unlock)
		unlock = lockAllOf(t, second, ids)
		if waited := time.Since(began); waited < hold || waited >= nextPoll {
			t.Errorf("the second process has the locks after %v, want a hand-off at %v", waited, hold)
		}
		for _, s := range servers {
			prefixedOnce(t, s)
		}
		unlock()
	})
}

// List fails if a hook appends to keys, because it cannot tell which keys are its own.
func TestListWithKeySuffixHook(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		client.AddHook(redistest.Rewriting(func(_ context.Context, _ int, key string) string {
			return key + ":eu"
		}))
		err := listError(t, client)
		locktest.Contains(t, fmt.Sprint(err), `rewrites "*" to "*:eu"`, "without that hook")
	})
}

func listError(t *testing.T, client redis.UniversalClient) (last error) {
	for _, last = range warlock.List(t.Context(), client, "*") {
	}
	return last
}
