package contract_test

import (
	"context"
	"net"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Most of these tests use hooks that misbehave. client_wrappers_test.go has those that do not.

type prefixKey struct{}

// withPrefix makes prefixOfContext use prefix instead of app.
func withPrefix(ctx context.Context, prefix string) context.Context {
	return context.WithValue(ctx, prefixKey{}, prefix)
}

func prefixOfContext(ctx context.Context, _ int, key string) string {
	if prefix, ok := ctx.Value(prefixKey{}).(string); ok {
		return prefix + key
	}
	return app + key
}

// onlyKey prefixes the keys for which chosen is true.
func onlyKey(chosen func(i int, key string) bool) redistest.Rewrite {
	return func(_ context.Context, i int, key string) string {
		if chosen(i, key) {
			return app + key
		}
		return key
	}
}

// unevenHooks give some keys another prefix than others, if the context asks for prefix.
var unevenHooks = map[string]struct {
	rewrite redistest.Rewrite
	prefix  string
}{
	"off for a context":   {prefixOfContext, ""},
	"same length":         {prefixOfContext, "APP:"},
	"first key only":      {rewrite: onlyKey(func(i int, _ string) bool { return i == 0 })},
	"all but the first":   {rewrite: onlyKey(func(i int, _ string) bool { return i > 0 })},
	"all but the readers": {rewrite: onlyKey(func(i int, _ string) bool { return i != 4 })},
	"on for a context": {func(ctx context.Context, _ int, key string) string {
		prefix, _ := ctx.Value(prefixKey{}).(string)
		return prefix + key
	}, app},
	"replaces text": {func(ctx context.Context, _ int, key string) string {
		if ctx.Value(prefixKey{}) != nil {
			return strings.ToUpper(key)
		}
		return key
	}, ""},
	"suffix": {rewrite: func(_ context.Context, _ int, key string) string { return key + ":eu" }},
}

var hookStyles = map[string]func(redistest.Rewrite) redistest.Hook{
	"in place": redistest.Rewriting, "restoring": redistest.Restoring, "copying": redistest.Copying,
	"copying, without pipelines": func(f redistest.Rewrite) redistest.Hook {
		return redistest.Hook{Process: redistest.Copying(f).Process}
	},
}

func assertNamesHooks(t *testing.T, err error) {
	t.Helper()
	mustNotMatch(t, err, warlock.ErrUnavailable, context.DeadlineExceeded)
	locktest.Contains(t, err.Error(), "hook or a proxy", "one fixed prefix")
}

func wantNoKeys(t *testing.T, s *redistest.Server) {
	t.Helper()
	if keys := s.Keys(); len(keys) > 0 {
		t.Errorf("the server has %q", keys)
	}
}

// Promise: mutual exclusion. If hooks do not give every key the client's prefix, even the
// client's first call fails at once, and nothing is written.
func TestPromiseUnevenHooksLockNothing(t *testing.T) {
	modes := [][]warlock.Option{nil, {warlock.WithShared()}, {warlock.WithLimit(2)}}
	for name, uneven := range unevenHooks {
		for style, newHook := range redistest.SampleFor(name, unevenHooks, hookStyles) {
			t.Run(name+"/"+style, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					ctx := withPrefix(deadlineIn(t, time.Millisecond), uneven.prefix)
					for _, mode := range modes {
						client := s.Client()
						client.AddHook(newHook(uneven.rewrite))
						_, err := warlock.Acquire(ctx, client, locktest.Key, time.Minute, mode...)
						assertNamesHooks(t, err)
					}
					wantNoKeys(t, s)
				})
			})
		}
	}
}

// A renamingConn appends to the key "job" on its way to the server, as a proxy could.
type renamingConn struct{ net.Conn }

func (c renamingConn) Write(p []byte) (int, error) {
	renamed := strings.ReplaceAll(string(p), "$3\r\njob\r\n", "$6\r\njob:eu\r\n")
	_, err := c.Conn.Write([]byte(renamed))
	return len(p), err
}

func TestProxyThatRewritesKeys(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := s.Dial(ctx, network, addr)
				return renamingConn{conn}, err
			}
		})
		assertNamesHooks(t, warlock.NewMutex(client, "job", time.Minute).LockContext(t.Context()))
		wantNoKeys(t, s)
	})
}

// A release hands the lock off, so it checks its keys too. Here it would find the lock
// free under its other name, and grant it to the waiter.
func TestReleaseWithAnUnevenHook(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		client.AddHook(redistest.Rewriting(unevenHooks["first key only"].rewrite))
		locktest.Lock(t, mutexOf(s.Client()))
		waiter := goCall(t.Context(), mutexOf(s.Client()).LockContext)
		locktest.WaitQueued(t, s, 1)
		assertNamesHooks(t, warlock.Release(t.Context(), client, locktest.Key, "an ID"))
		s.WaitIdle()
		if len(waiter) > 0 {
			t.Error("the lock has two holders")
		}
	})
}

// An unlock frees the lock even if its context turns the prefix off.
func TestUnlockWithAnotherPrefix(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		client.AddHook(redistest.Rewriting(prefixOfContext))
		m := mutexOf(client)
		locktest.Lock(t, m)
		mustMatch(t, m.UnlockContext(withPrefix(t.Context(), "")), nil)
		locktest.AssertOnlyFences(t, s)
	})
}

// A quorum's servers check the keys too.
func TestUnevenHooksInAQuorum(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		servers := []*redistest.Server{s, redistest.StartInBubble(t), redistest.StartInBubble(t)}
		var clients []redis.UniversalClient
		for _, s := range servers {
			clients = append(clients, s.Client())
			clients[len(clients)-1].AddHook(redistest.Rewriting(unevenHooks["first key only"].rewrite))
		}
		m := warlock.NewQuorumMutex(clients, locktest.Key, time.Minute, warlock.QuorumPersistent())
		assertNamesHooks(t, m.LockContext(deadlineIn(t, time.Second)))
		for _, s := range servers {
			s.Do("DEL", app+"warlock:quorum:memory", "warlock:quorum:memory")
			wantNoKeys(t, s)
		}
	})
}

// Merged requests are checked too: here the hook only misbehaves once they are merged.
func TestUnevenHookInMergedBatches(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client, ids := s.Client(), numberedIDs(8)
		client.AddHook(redistest.Rewriting(prefixOfContext))
		k, other := keyedOf(client), keyedOf(s.Client())
		for _, k := range []*warlock.Keyed{other, k, k} { // sets fences with and without the prefix
			lockAllOf(t, k, ids)()
			time.Sleep(time.Millisecond)
		}
		_, err := k.LockAll(withPrefix(t.Context(), ""), ids...)
		assertNamesHooks(t, err)
		locktest.AssertOnlyFences(t, s)
	})
}

// A batch has the context of its first request. If that turns the prefix off, the others
// still get their locks, with the prefix.
func TestBatchWithAnotherCallersContext(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		client.AddHook(redistest.Rewriting(prefixOfContext))
		k := keyedOf(client)
		lockAllOf(t, k, []string{"a", "b"})()
		s.Link.SetDelay(time.Millisecond)
		const guilty = 4 // the first four requests are sent alone
		var results []<-chan error
		for i, id := range numberedIDs(12) {
			ctx := t.Context()
			if i == guilty {
				ctx = withPrefix(ctx, "")
			}
			results = append(results, locktest.Go(func() error { return k.LockContext(ctx, id) }))
			s.WaitIdle()
		}
		for i, done := range results {
			if err := locktest.WaitWithin(t, time.Second, done, "the call returns"); i == guilty {
				assertNamesHooks(t, err)
			} else if err != nil {
				t.Error(err)
			}
		}
		prefixedOnce(t, s)
	})
}

// A hook that is added after the first lock cannot change the prefix.
func TestPrefixDoesNotChange(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		redistest.Prefixed(client, app)
		assertNamesHooks(t, m.LockContext(t.Context()))
		locktest.AssertOnlyFences(t, s)
	})
}

// WithReplicas needs a pipeline, so it cannot work with a hook that skips them.
func TestReplicasWithAHookThatSkipsPipelines(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetReplicas(1)
		client := redistest.Variants["hook without pipelines"](s.Client(), app)
		m := warlock.NewMutex(client, locktest.Key, time.Minute, warlock.WithReplicas(1))
		assertNamesHooks(t, m.LockContext(t.Context()))
		wantNoKeys(t, s)
	})
}

// A client asks for its database, and one with hooks for its prefix too, but only once.
func TestRoundTripsForThePrefix(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		const trip = 2 * time.Millisecond
		cacheScripts(t, s)
		plain, hooked := s.Client(), redistest.Prefixed(s.Client(), app)
		plain.Ping(t.Context())
		hooked.Ping(t.Context())
		s.Link.SetDelay(trip / 2)
		for i, c := range []struct {
			client redis.UniversalClient
			want   time.Duration
		}{{plain, 2 * trip}, {plain, trip}, {hooked, 3 * trip}, {hooked, trip}} {
			runtime.GC() // the prefix outlives the client's locks
			began := time.Now()
			l, err := warlock.TryAcquire(t.Context(), c.client, locktest.Key, time.Minute)
			if took := time.Since(began); err != nil || took != c.want {
				t.Fatalf("call %d: %v after %v, want the lock after %v", i, err, took, c.want)
			}
			mustMatch(t, l.Release(t.Context()), nil)
		}
	})
}

// The program's workers keep the main pool full from the start. Only a hook that skips pipelines
// makes the first lock wait for them, because it must not get another name than in other processes.
func TestFirstLockWithAFullPool(t *testing.T) {
	for name, variant := range sampledVariants() {
		for _, prefix := range []string{"app:", ""} {
			if prefix == "" && name == "two hooks, one without pipelines" {
				continue
			}
			t.Run(name+"/"+prefix, func(t *testing.T) {
				redistest.AllowPoolWaits(t)
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					inner := s.Client(func(o *redis.Options) { o.PoolSize = 1 })
					time.AfterFunc(20*time.Second, takeConnection(t, inner))
					m := warlock.NewMutex(variant(inner, prefix), locktest.Key, time.Hour, silently)
					start := time.Now()
					id := locktest.Lock(t, m).ID()
					waits := prefix != "" && strings.HasSuffix(name, "without pipelines")
					if took := time.Since(start); took > time.Second != waits {
						t.Errorf("the lock took %v", took)
					}
					if got := s.Get(prefix + locktest.Key); got != id {
						t.Errorf("the key holds %q, want %q", got, id)
					}
					locktest.Unlock(t, m)
				})
			})
		}
	}
}

// A hook that sends a command of its own hides what it does to keys, until Process gets through.
func TestFirstLockBehindAHookThatReplacesCommands(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.PoolSize = 1 })
		time.AfterFunc(3*time.Second, takeConnection(t, client))
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				script, ok := cmd.(interface{ SetVal(any) })
				if !ok {
					return next(ctx, cmd)
				}
				other := redis.NewCmd(ctx, slices.Clone(cmd.Args())...)
				defer func() { script.SetVal(other.Val()) }()
				return next(ctx, other)
			},
		})
		client.AddHook(redistest.Hook{Process: redistest.Rewriting(
			func(_ context.Context, _ int, key string) string { return "app:" + key }).Process})
		m := mutexOf(client)
		if id := locktest.Lock(t, m).ID(); s.Get("app:"+locktest.Key) != id {
			t.Errorf("the lock lacks the prefix")
		}
		locktest.Unlock(t, m)
	})
}
