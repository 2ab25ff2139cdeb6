package contract_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests use hooks that hide errors, or return their own.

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
					time.Sleep(ttl + time.Second)
					s.Do("SCRIPT", "FLUSH")
					return nil
				}
				m, k := warlock.NewMutex(client, "one", ttl), warlock.NewKeyed(client, "many:", ttl)
				for range 2 { // later batches are merged
					s.Do("SCRIPT", "FLUSH")
					mustMatch(t, m.Do(deadlineIn(t, time.Minute), work), nil)
					mustMatch(t, k.DoAll(deadlineIn(t, time.Minute), numberedIDs(8), work), nil)
					locktest.AssertOnlyFences(t, s)
				}
			})
		})
	}
}

// behindBreaker returns a client whose hook refuses all commands while b is open.
func behindBreaker(client *redis.Client, b *breaker) *redis.Client {
	client.AddHook(around(func(send func() error) error {
		if err := b.Allow(); err != nil {
			return err
		}
		return send()
	}))
	return client
}

// A refused request has not left the process. Releases for it would keep a rate limit reached.
func TestRefusedRequestIsNotReleased(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		b := new(breaker)
		limited := s.Client(func(o *redis.Options) { o.Limiter = b })
		for _, client := range []*redis.Client{limited, behindBreaker(s.Client(), b)} {
			m, batch := mutexOf(client), lockAllCall(keyedOf(client), "a", "b")
			b.open.Store(false)
			locktest.LockOnce(t, m)
			b.open.Store(true)
			for _, call := range []contextCall{tryLockErr(m.TryLockContext), m.LockContext, batch} {
				mustMatch(t, callWithin(time.Second, call), warlock.ErrUnavailable)
			}
			time.Sleep(time.Second) // a waiter's subscriber may connect once more
			b.refused.Store(0)
			time.Sleep(time.Minute)
			if n := b.refused.Load(); n != 0 {
				t.Errorf("%d requests followed the calls", n)
			}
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
				b := new(breaker) // refuses any copy of the request
				client := behindBreaker(s.Client(failFast, locktest.ShortTimeouts), b)
				m := mutexOf(client)
				locktest.LockOnce(t, m)
				var failed atomic.Bool
				client.AddHook(around(func(send func() error) error {
					if err := send(); failed.Swap(true) {
						return err
					}
					b.open.Store(true)
					return errOwn
				}))
				s.Link.FailNext(1, fault)
				mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), warlock.ErrUnavailable)
				if keyIsGone(s)() {
					t.Fatal("the request has not run")
				}
				b.open.Store(false)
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
				if status, err := firstOf(warlock.List(t.Context(), client, "")); status.Key != locktest.Key {
					t.Errorf("List: %+v, %v", status, err)
				}
			})
		})
	}
}
