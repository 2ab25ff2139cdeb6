package contract_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests use hooks that misbehave. client_wrappers_test.go has those that do not.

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

// grantingCalls has a call for each kind of lock.
var grantingCalls = map[string]func(context.Context, redis.UniversalClient) error{
	"LockContext": func(ctx context.Context, c redis.UniversalClient) error {
		return warlock.NewMutex(c, locktest.Key, time.Minute).LockContext(ctx)
	},
	"TryRLockContext": func(ctx context.Context, c redis.UniversalClient) error {
		_, err := warlock.NewRWMutex(c, locktest.Key, time.Minute).TryRLockContext(ctx)
		return err
	},
	"Acquire": func(ctx context.Context, c redis.UniversalClient) error {
		_, err := warlock.Acquire(ctx, c, locktest.Key, time.Minute, warlock.WithLimit(2))
		return err
	},
}

func assertNamesHooks(t *testing.T, err error) {
	t.Helper()
	if errors.Is(err, warlock.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("%v, want a permanent error", err)
	}
	locktest.Contains(t, fmt.Sprint(err), "hook", "one fixed prefix")
}

// Promise: mutual exclusion. If hooks do not give every key the client's prefix, even the
// client's first call fails at once, and nothing is written.
func TestPromiseUnevenHooksLockNothing(t *testing.T) {
	for name, uneven := range unevenHooks {
		for style, newHook := range hookStyles {
			t.Run(name+"/"+style, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					ctx := withPrefix(deadlineIn(t, time.Millisecond), uneven.prefix)
					for _, call := range grantingCalls {
						client := s.Client()
						client.AddHook(newHook(uneven.rewrite))
						assertNamesHooks(t, call(ctx, client))
					}
					if keys := s.Keys(); len(keys) > 0 {
						t.Errorf("the server has %q", keys)
					}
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

// A client cannot tell who has rewritten its keys, so the error also names proxies.
func TestProxyThatRewritesKeys(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		viaProxy := func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := s.Dial(ctx, network, addr)
				return renamingConn{conn}, err
			}
		}
		hooked := s.Client(viaProxy)
		hooked.AddHook(redistest.Hook{})
		for _, client := range []*redis.Client{s.Client(viaProxy), hooked} {
			err := warlock.NewMutex(client, "job", time.Minute).LockContext(t.Context())
			assertNamesHooks(t, err)
			locktest.Contains(t, fmt.Sprint(err), "hook or a proxy", "rewriting in the proxy")
		}
		if keys := s.Keys(); len(keys) > 0 {
			t.Errorf("the server has %q", keys)
		}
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

// List does not fix the prefix, because a hook may treat its pattern unlike a key.
func TestListDoesNotFixThePrefix(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		client.AddHook(redistest.Rewriting(onlyKey(func(_ int, key string) bool { return key != "*" })))
		_, err := listKeys(t, client)
		mustMatch(t, err, nil)
		locktest.Lock(t, mutexOf(client))
		prefixedOnce(t, s)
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
			if keys := slices.DeleteFunc(s.Keys(), isEpoch); len(keys) > 0 {
				t.Errorf("a server has %q", keys)
			}
		}
	})
}

func isEpoch(key string) bool { return strings.HasSuffix(key, "warlock:quorum:memory") }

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
		if keys := s.Keys(); len(keys) > 0 {
			t.Errorf("the server has %q", keys)
		}
	})
}

// mappingErrors returns a hook that replaces each script's error with f's result.
func mappingErrors(f func(error) error) redistest.Hook {
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			err := next(ctx, cmd)
			if err != nil && redistest.IsScript(cmd) {
				err = f(err)
			}
			return err
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			err := next(ctx, cmds)
			if err == nil || !redistest.IsScript(cmds[0]) {
				return err
			}
			for _, cmd := range cmds {
				if cmd.Err() != nil {
					cmd.SetErr(f(cmd.Err()))
				}
			}
			return f(err)
		},
	}
}

// Scripts are loaded again even if a hook hides NOSCRIPT.
func TestHooksThatHideErrors(t *testing.T) {
	for name, f := range map[string]func(error) error{
		"nil":  func(error) error { return nil },
		"text": func(err error) error { return fmt.Errorf("redis: %v", err) },
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const ttl = 3 * time.Second
				client := s.Client()
				client.AddHook(mappingErrors(f))
				work := func(context.Context) error {
					s.Do("SCRIPT", "FLUSH")
					time.Sleep(2 * ttl)
					s.Do("SCRIPT", "FLUSH")
					return nil
				}
				m, k := warlock.NewMutex(client, "one", ttl), warlock.NewKeyed(client, "many:", ttl)
				for range 3 {
					s.Do("SCRIPT", "FLUSH")
					mustMatch(t, m.Do(deadlineIn(t, time.Minute), work), nil)
					mustMatch(t, k.DoAll(deadlineIn(t, time.Minute), numberedIDs(8), work), nil)
					locktest.AssertOnlyFences(t, s)
				}
			})
		})
	}
}

func listKeys(t *testing.T, client redis.UniversalClient) (keys []string, _ error) {
	for status, err := range warlock.List(t.Context(), client, "*") {
		if err != nil {
			return keys, err
		}
		keys = append(keys, status.Key)
	}
	return keys, nil
}

// List finds the locks if a hook prefixes SCAN but not scripts, or hides all errors.
func TestListWithOddHooks(t *testing.T) {
	for name, hook := range map[string]func(context.Context, redis.Cmder, redis.ProcessHook) error{
		"SCAN": func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if args := cmd.Args(); cmd.Name() == "scan" {
				args[3] = fmt.Sprint(app, args[3])
			}
			return next(ctx, cmd)
		},
		"nil": func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			_ = next(ctx, cmd)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				client.AddHook(redistest.Hook{Process: hook})
				locktest.Lock(t, mutexOf(client))
				if keys, err := listKeys(t, client); !slices.Equal(keys, []string{locktest.Key}) {
					t.Errorf("List: %q, %v", keys, err)
				}
			})
		})
	}
}

// The dial that diagnoses an outage goes through the client's DialHook.
func TestDiagnosticDialUsesTheHook(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		var bypassed atomic.Bool
		client := s.Client(func(o *redis.Options) {
			o.Dialer = func(context.Context, string, string) (net.Conn, error) {
				bypassed.Store(true)
				return nil, errors.New("not this address")
			}
		})
		client.AddHook(redistest.Hook{Dial: func(redis.DialHook) redis.DialHook { return s.Dial }})
		s.Pause()
		err := mutexOf(client).LockContext(deadlineIn(t, 200*time.Millisecond))
		if !strings.HasSuffix(fmt.Sprint(err), "no reply from Redis yet)") {
			t.Errorf("with a frozen server: %v, want no dial error", err)
		}
		s.Resume()
		time.Sleep(time.Minute)
		s.Link.Down()
		err = mutexOf(client).LockContext(deadlineIn(t, 200*time.Millisecond))
		mustMatch(t, err, syscall.ECONNREFUSED)
		if bypassed.Load() {
			t.Error("a dial bypassed the hook")
		}
	})
}

// A refuser refuses all commands while it is open, as a Limiter or as a hook.
type refuser struct {
	breaker
	refused atomic.Int64
}

func (r *refuser) Allow() error {
	err := r.breaker.Allow()
	if err != nil {
		r.refused.Add(1)
	}
	return err
}

func (r *refuser) asLimiter(o *redis.Options) { o.Limiter = r }

func (r *refuser) hookInto(client redis.UniversalClient) redis.UniversalClient {
	client.AddHook(around(func(send func() error) error {
		if err := r.Allow(); err != nil {
			return err
		}
		return send()
	}))
	return client
}

// refusedKeyeds return a Keyed whose commands pass r.
var refusedKeyeds = map[string]func(t *testing.T, s *redistest.Server, r *refuser) *warlock.Keyed{
	"Limiter": func(_ *testing.T, s *redistest.Server, r *refuser) *warlock.Keyed {
		return keyedOf(s.Client(r.asLimiter))
	},
	"hook": func(_ *testing.T, s *redistest.Server, r *refuser) *warlock.Keyed {
		return warlock.NewKeyed(r.hookInto(s.Client()), locktest.Prefix, time.Minute)
	},
	"cluster": func(t *testing.T, s *redistest.Server, r *refuser) *warlock.Keyed {
		return warlock.NewKeyed(r.hookInto(splitClient(t, s, s.Link)), locktest.Prefix, time.Minute)
	},
	"quorum": func(t *testing.T, s *redistest.Server, r *refuser) *warlock.Keyed {
		clients := []redis.UniversalClient{s.Client(r.asLimiter)}
		for range 2 {
			clients = append(clients, redistest.StartInBubble(t).Client(r.asLimiter))
		}
		return warlock.NewQuorumKeyed(clients, locktest.Prefix, time.Minute, warlock.QuorumPersistent())
	},
}

// A try is repeated up to the client's MaxRetries, so that a brief refusal does not fail it.
const attemptsOfATry = 4

// A refused request has not left the process. Releases for it would keep a rate limit reached.
func TestRefusedRequestIsNotReleased(t *testing.T) {
	for client, newKeyed := range refusedKeyeds {
		for name, call := range map[string]func(context.Context, *warlock.Keyed) error{
			"try": func(ctx context.Context, k *warlock.Keyed) error {
				_, err := k.TryLockContext(ctx, "a")
				return err
			},
			"wait": func(ctx context.Context, k *warlock.Keyed) error { return k.Do(ctx, "a", noWork) },
			"batch": func(ctx context.Context, k *warlock.Keyed) error {
				return lockAllCall(k, "a", "b")(ctx)
			},
		} {
			t.Run(client+"/"+name, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					r := new(refuser)
					k := newKeyed(t, s, r)
					mustMatch(t, k.DoAll(t.Context(), []string{"a", "b"}, noWork), nil)
					s.WaitIdle()
					r.open.Store(true)
					mustMatch(t, call(deadlineIn(t, time.Second), k), warlock.ErrUnavailable)
					time.Sleep(time.Second) // a waiter's subscriber may connect once more
					if n := r.refused.Swap(0); name == "try" && client != "quorum" && n != attemptsOfATry {
						t.Errorf("the try made %d requests, want %d", n, attemptsOfATry)
					}
					time.Sleep(time.Minute)
					if n := r.refused.Load(); n != 0 {
						t.Errorf("%d requests followed the call", n)
					}
				})
			})
		}
	}
}

// A hook that is added after the first lock is known from its first refusal on.
func TestRefusalByAHookAddedLater(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, r := s.Client(), new(refuser)
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		r.hookInto(client)
		for range 2 {
			r.refused.Store(0)
			r.open.Store(true)
			mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), warlock.ErrUnavailable)
			time.Sleep(3 * time.Minute)
		}
		if n := r.refused.Load(); n != attemptsOfATry {
			t.Errorf("the second try caused %d requests, want %d", n, attemptsOfATry)
		}
	})
}

// A hook's own error is no refusal if the hook has passed the command on.
func TestRequestBehindAHooksErrorIsReleased(t *testing.T) {
	errOwn := errors.New("the hook's own error")
	for name, fault := range map[string]redistest.Fault{
		"reply": redistest.NoFault, "disconnect": redistest.Disconnected,
		"timeout": redistest.Unanswered, "proxy error": redistest.ProxyError,
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client(failFast, locktest.ShortTimeouts)
				m := mutexOf(client)
				r := new(refuser) // refuses any copy of the request
				r.hookInto(client)
				locktest.LockOnce(t, m)
				var failed atomic.Bool
				client.AddHook(around(func(send func() error) error {
					if err := send(); failed.Swap(true) {
						return err
					}
					r.open.Store(true)
					return errOwn
				}))
				s.Link.FailNext(1, fault)
				mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), warlock.ErrUnavailable)
				if keyIsGone(s)() {
					t.Fatal("the request has not run")
				}
				r.open.Store(false)
				redistest.Within(t, maxPoll, keyIsGone(s), "the ID is released")
			})
		})
	}
}

// A circuit breaker with a timeout of its own returns while the command is on its way, or before
// that has its connection.
func TestRequestThatAHookGivesUpOnIsReleased(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ sendsAfter, timeout time.Duration }{{0, ms}, {50 * ms, 20 * ms}} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := s.Client(failFast)
			var armed atomic.Bool
			client.AddHook(redistest.Hook{
				Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
					if !armed.Swap(false) {
						return next(ctx, cmd)
					}
					go func(clone redis.Cmder) {
						time.Sleep(c.sendsAfter)
						next(context.WithoutCancel(ctx), clone)
					}(cmd.Clone())
					time.Sleep(c.timeout)
					return errors.New("too slow")
				},
			})
			m := mutexOf(client)
			locktest.LockOnce(t, m)
			armed.Store(true)
			s.Link.SetDelay(farTrip / 2)
			mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), warlock.ErrUnavailable)
			time.Sleep(2 * repeatReleaseDelay)
			s.Link.SetDelay(0)
			locktest.AssertOnlyFences(t, s)
		})
	}
}
