package systemtest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/auth"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of how long an unlock takes, and of releases in the
// background.

// A gate is what a user gave a client to call. It minds no context.
type gate struct {
	shut   atomic.Bool
	passed <-chan struct{} // closed when the test ends
}

// pass returns at once while the gate is open, and when the test ends.
func (g *gate) pass() {
	if g.shut.Load() {
		<-g.passed
	}
}

// Allow and ReportResult make it a redis.Limiter.
func (g *gate) Allow() error { g.pass(); return nil }

func (g *gate) ReportResult(error) {}

// Subscribe makes it an auth.StreamingCredentialsProvider.
func (g *gate) Subscribe(auth.CredentialsListener) (auth.Credentials, auth.UnsubscribeFunc, error) {
	g.pass()
	return auth.NewBasicCredentials("default", ""), func() error { return nil }, nil
}

// Unlock returns by the lease's deadline, whatever the client has to call
// before it has a connection. ContextTimeoutEnabled does not bound these calls.
func TestUnlockDoesNotWaitForWhatTheClientCalls(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = time.Second
	for call, set := range map[string]func(o *redis.Options, g *gate){
		"CredentialsProvider": func(o *redis.Options, g *gate) {
			o.CredentialsProvider = func() (string, string) { g.pass(); return "default", "" }
		},
		"CredentialsProviderContext": func(o *redis.Options, g *gate) {
			o.CredentialsProviderContext = func(context.Context) (string, string, error) { g.pass(); return "default", "", nil }
		},
		"StreamingCredentialsProvider": func(o *redis.Options, g *gate) { o.StreamingCredentialsProvider = g },
		"OnConnect": func(o *redis.Options, g *gate) {
			o.OnConnect = func(context.Context, *redis.Conn) error { g.pass(); return nil }
		},
		"Limiter": func(o *redis.Options, g *gate) { o.Limiter = g },
	} {
		for name, newFace := range locktest.Faces {
			t.Run(call+"/"+name, func(t *testing.T) {
				t.Parallel() // it mostly waits
				s := redistest.Start(t)
				ends := make(chan struct{})
				g := &gate{passed: ends}
				client := s.Client(func(o *redis.Options) {
					o.ContextTimeoutEnabled = true
					set(o, g)
				})
				t.Cleanup(func() { close(ends) }) // before the client is closed
				f := newFace(client, ttl, warlock.WithoutRenewal())
				locktest.LockFace(t, f)
				g.shut.Store(true)
				breakConnections(s)
				took := locktest.Stopwatch(t)
				err := locktest.Wait(t, locktest.Result(func() error { return f.UnlockContext(context.Background()) }), "Unlock returns")
				if d := took(); err == nil || d > ttl+200*time.Millisecond {
					t.Errorf("Unlock returned after %v of a ttl of %v: %v", d, ttl, err)
				}
				if f.Lease() != nil {
					t.Error("there is still a lease")
				}
			})
		}
	}
}

// The same by the real clock, where a client that keeps deadlines is called
// without a goroutine of its own: whatever it waits for, Unlock returns.
func TestUnlockDoesNotOutlastTheLeaseInRealTime(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = 300 * time.Millisecond
	for name, breaks := range map[string]func(*testing.T, *redistest.Server, *redis.Client, *atomic.Bool){
		"answer": func(_ *testing.T, s *redistest.Server, _ *redis.Client, _ *atomic.Bool) { s.Pause() },
		"handshake": func(_ *testing.T, s *redistest.Server, _ *redis.Client, _ *atomic.Bool) {
			s.Do("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
			s.Pause()
		},
		"dial": func(_ *testing.T, s *redistest.Server, _ *redis.Client, stuck *atomic.Bool) {
			stuck.Store(true)
			s.Do("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
		},
		"pool": func(t *testing.T, _ *redistest.Server, c *redis.Client, _ *atomic.Bool) {
			conn := c.Conn() // the only one
			t.Cleanup(func() { _ = conn.Close() })
			if err := conn.Ping(t.Context()).Err(); err != nil {
				t.Fatal(err)
			}
		},
	} {
		for _, keeps := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/keeps deadlines %v", name, keeps), func(t *testing.T) {
				t.Parallel()
				var stuck atomic.Bool
				s := redistest.Start(t)
				client := s.Client(func(o *redis.Options) {
					o.ContextTimeoutEnabled, o.PoolSize, o.PipelinePoolSize = keeps, 1, -1
					o.PoolTimeout, o.ReadTimeout = time.Hour, time.Hour
					o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
						if stuck.Load() {
							<-t.Context().Done()
						}
						return new(net.Dialer).DialContext(ctx, network, addr)
					}
				})
				m := warlock.NewMutex(client, locktest.Key, ttl, warlock.WithoutRenewal())
				l := locktest.Lock(t, m)
				breaks(t, s, client, &stuck)
				left := max(time.Until(l.Deadline()), 0)
				took := locktest.Stopwatch(t)
				err := locktest.Wait(t, locktest.Result(func() error { return m.UnlockContext(context.Background()) }), "Unlock returns")
				if late := took() - left; err == nil || late > 2*time.Second {
					t.Errorf("Unlock returned %v after the deadline: %v", late, err)
				}
				s.Resume()
			})
		}
	}
}

// Lock and Unlock ask Redis from the goroutine of their caller, also under a
// context that may end.
func TestLockAndUnlockStartNoGoroutine(t *testing.T) {
	s := redistest.Start(t)
	for _, keeps := range []bool{false, true} {
		client := s.Client(func(o *redis.Options) { o.ContextTimeoutEnabled = keeps })
		var stack string // from which the last script was sent
		client.AddHook(redistest.Before(func(redis.Cmder) { stack = string(debug.Stack()) }))
		m := warlock.NewMutex(client, locktest.Key, locktest.Long)
		locktest.LockOnce(t, m) // the server has answered
		for _, ctx := range []context.Context{context.Background(), t.Context(), locktest.Within(t)} {
			if err := m.LockContext(ctx); err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(stack, "(*Mutex).LockContext(") {
				t.Errorf("keeps deadlines %v: LockContext asks from another goroutine:\n%s", keeps, stack)
			}
			m.Unlock()
			if !strings.Contains(stack, "(*Mutex).Unlock(") {
				t.Errorf("keeps deadlines %v: Unlock asks from another goroutine:\n%s", keeps, stack)
			}
		}
	}
}

// A wait for a server that is frozen ends with its context, however long the client
// would wait for the answer. The request is carried out when the server goes on, and
// the lock is free all the same.
func TestWaitForAFrozenServerEndsWithItsContext(t *testing.T) {
	for name, ends := range map[string]func(context.Context) (context.Context, context.CancelFunc){
		"deadline": func(ctx context.Context) (context.Context, context.CancelFunc) {
			return context.WithTimeout(ctx, time.Second)
		},
		"cancel": func(ctx context.Context) (context.Context, context.CancelFunc) {
			ctx, cancel := context.WithCancel(ctx)
			time.AfterFunc(10*time.Millisecond, cancel)
			return ctx, cancel
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			s := redistest.Start(t)
			m := warlock.NewMutex(s.Client(func(o *redis.Options) { o.ReadTimeout = time.Hour }), locktest.Key, locktest.Long)
			locktest.LockOnce(t, m) // the server has answered
			s.Pause()
			ctx, cancel := ends(t.Context())
			defer cancel()
			err := locktest.Wait(t, locktest.Result(func() error { return m.LockContext(ctx) }), "LockContext returns")
			s.Resume()
			if !errors.Is(err, ctx.Err()) || ctx.Err() == nil {
				t.Errorf("LockContext: %v, want the context's error", err)
			}
			locktest.OnlyFence(t, s)
		})
	}
}

func TestUnlockWithEndedContextDoesNotWaitLong(t *testing.T) {
	t.Parallel() // it mostly waits
	for _, keeps := range []bool{false, true} {
		t.Run(fmt.Sprintf("keeps deadlines %v", keeps), func(t *testing.T) {
			t.Parallel() // it mostly waits
			s := redistest.Start(t)
			m := warlock.NewMutex(s.Client(func(o *redis.Options) { o.ContextTimeoutEnabled = keeps }), locktest.Key, locktest.Long)
			locktest.Lock(t, m)
			s.Pause()
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			done := locktest.Result(func() error { return m.UnlockContext(ctx) })
			err := locktest.Wait(t, done, "UnlockContext returns")
			s.Resume()
			if !errors.Is(err, context.Canceled) {
				t.Errorf("UnlockContext: %v, want the context's error", err)
			}
			locktest.OnlyFence(t, s) // it is released all the same
		})
	}
}

// A server that refuses a release may keep the lease for longer than the holder counts on. When
// it writes again, it is asked to release the lock: the lock need not expire.
func TestReleaseAfterTheHoldersLeaseHasEnded(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = 8 * time.Second
	s := redistest.Start(t)
	first := locktest.NewMutex(s, ttl)
	second := locktest.NewMutex(s, ttl, warlock.WithoutRenewal())
	locktest.Lock(t, first)
	locked := locktest.Result(func() error { return second.LockContext(t.Context()) })
	time.Sleep(ttl / 4) // less than between two requests
	locktest.Unlock(t, first)
	if err := locktest.Wait(t, locked, "the lock"); err != nil {
		t.Fatal(err)
	}
	deadline := second.Lease().Deadline()
	time.Sleep(time.Until(deadline) - 100*time.Millisecond)
	s.Do("CONFIG", "SET", "min-replicas-to-write", "1")
	if err := second.UnlockContext(t.Context()); err == nil {
		t.Error("UnlockContext: no error")
	}
	time.Sleep(time.Until(deadline) + 100*time.Millisecond)
	s.Do("CONFIG", "SET", "min-replicas-to-write", "0")
	redistest.Eventually(t, func() bool { return s.Get(locktest.Key) == "" }, "the lock is free")
	if n := s.Info("expired_keys"); n != "0" {
		t.Errorf("%s keys have expired: the lock was not released", n)
	}
}
