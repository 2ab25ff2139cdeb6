package contract_test

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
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

type redisReplyError string

func (a redisReplyError) Error() string { return string(a) }
func (redisReplyError) RedisError()     {}

// A command that the library resends, for any reason, is prefixed only once.
func TestResentCommandsArePrefixedOnce(t *testing.T) {
	ids := make([]string, 20)
	for i := range ids {
		ids[i] = fmt.Sprint(i)
	}
	for _, failure := range []error{
		redisReplyError("READONLY You can't write against a read only replica."),
		redisReplyError("LOADING Redis is loading the dataset in memory"),
		redisReplyError("NOSCRIPT No matching script."),
		os.ErrDeadlineExceeded,
	} {
		t.Run(strings.Fields(failure.Error())[0], func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := redistest.Prefixed(s.Client(), app)
				var fails atomic.Bool
				client.AddHook(failingBatch(&fails, failure))
				k := warlock.NewKeyed(client, locktest.Prefix, time.Minute)
				k.Lock("warm")
				k.Unlock("warm")
				var unlock func()
				for _, step := range []func(){
					func() { unlock = lockAllOf(t, k, ids) },
					func() { time.Sleep(2 * time.Minute) }, // renewals
					func() {
						for _, id := range ids {
							if got := s.Get(app + locktest.Prefix + id); got != k.Lease(id).ID() {
								t.Errorf("the key of %s holds %q", id, got)
							}
						}
						unlock()
					},
				} {
					fails.Store(true)
					step()
					if fails.Load() {
						t.Fatal("no batch has failed")
					}
					prefixedOnce(t, s)
				}
				s.WaitIdle()
				if keys := slices.DeleteFunc(s.Keys(), isFence); len(keys) > 0 {
					t.Errorf("after the unlock the server has %q", keys)
				}
			})
		})
	}
}

func isFence(key string) bool { return strings.HasSuffix(key, ":fence") }

func lockAllOf(t *testing.T, k *warlock.Keyed, ids []string) (unlock func()) {
	t.Helper()
	unlock, err := k.LockAll(t.Context(), ids...)
	if err != nil {
		t.Fatal(err)
	}
	return unlock
}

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
		client := variant(plain, app)
		locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, time.Second))
		program := plain.Conn()
		defer program.Close()
		if err := program.Ping(t.Context()).Err(); err != nil { // takes the connection
			t.Fatal(err)
		}
		for _, newLocker := range locktest.Lockers {
			f := newLocker(client, time.Second)
			locktest.MustLock(t, f)
			time.Sleep(3 * time.Second)
			prefixedOnce(t, s)
			locktest.MustUnlock(t, f)
		}
	})
}

// Renewals reuse an idle connection when dialing takes longer than the TTL.
func TestCustomClientsRenewWithoutDialing(t *testing.T) {
	inEachVariant(t, func(t *testing.T, s *redistest.Server, variant redistest.Variant) {
		var dials atomic.Int64
		client := variant(s.Client(func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if dials.Add(1) > 1 {
					time.Sleep(4 * time.Second)
				}
				return s.Dial(ctx, network, addr)
			}
		}), app)
		k, ids := warlock.NewKeyed(client, locktest.Prefix, time.Second), []string{"a", "b", "c"}
		for _, id := range ids {
			k.RLock(id) // each read lease is renewed by a separate command
		}
		time.Sleep(10 * time.Second)
		for _, id := range ids {
			if err := k.RUnlockContext(t.Context(), id); err != nil {
				t.Error(err)
			}
		}
	})
}

// List retries its first command, like any other, after a broken connection.
func TestListAfterABrokenConnection(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		client := link.Client(s)
		link.FailNext(1, redistest.Disconnected)
		for _, err := range warlock.List(t.Context(), client, "*") {
			t.Error(err)
		}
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
		var last error
		for _, last = range warlock.List(t.Context(), client, "*") {
		}
		locktest.Contains(t, fmt.Sprint(last), `rewrites "*" to "*:eu"`, "without that hook")
	})
}
