package contract_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestDNSFailureIsRetried(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		errDNS := &net.DNSError{Err: "no such host", Name: "redis.example", IsNotFound: true}
		resolves := time.Now().Add(time.Second)
		m := mutexOf(s.Client(failFast, func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if time.Now().Before(resolves) {
					return nil, errDNS
				}
				return s.Dial(ctx, network, addr)
			}
		}))
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), errDNS, warlock.ErrUnavailable)
		succeedsBy(t, time.Second+maxPoll, goCall(t.Context(), m.LockContext))
	})
}

// go-redis dials five times before it reports a refused connection. A wait that
// times out sooner still reports that cause.
func TestRefusedConnectionIsNamed(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const deadline, dials = 200 * time.Millisecond, 4 * 100 * time.Millisecond
		s.Link.Down()
		m := locktest.NewMutex(s, time.Second)
		err := returnsAfter(t.Context(), t, dials, tryLockErr(m.TryLockContext))
		mustMatch(t, err, syscall.ECONNREFUSED, warlock.ErrUnavailable)
		m = locktest.NewMutex(s, time.Second)
		err = returnsAfter(deadlineIn(t, deadline), t, deadline+cleanupTimeout, m.LockContext)
		mustMatch(t, err, syscall.ECONNREFUSED, warlock.ErrUnavailable)
	})
}

// All locks on a client share the dial that diagnoses an unresponsive server.
func TestDiagnosticDialIsShared(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var dials atomic.Int64
		client := s.Client(func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				dials.Add(1)
				return s.Dial(ctx, network, addr)
			}
		})
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) { <-t.Context().Done() }))
		ctx := deadlineIn(t, 3*time.Second)
		var waits []<-chan error
		for i := range 100 {
			m := warlock.NewMutex(client, fmt.Sprint("lock:", i), locktest.LongTTL)
			waits = append(waits, goCall(ctx, m.LockContext))
		}
		for _, done := range waits {
			mustMatch(t, <-done, warlock.ErrUnavailable)
		}
		if n := dials.Load(); n != 5 {
			t.Errorf("%d dials, want one for the log, one for the errors, and a pool check a second", n)
		}
	})
}

// A closedByServer is a connection that the server closes after the first request.
type closedByServer struct{ net.Conn }

func (closedByServer) Write(p []byte) (int, error) { return len(p), nil }
func (closedByServer) Read([]byte) (int, error)    { return 0, io.EOF }

// The error and the log suggest a TLS mismatch if only one side uses TLS.
func TestErrorsNameTLS(t *testing.T) {
	for name, option := range map[string]func(*redis.Options){
		"the server ignores the handshake": func(o *redis.Options) {
			o.TLSConfig = new(tls.Config)
			o.Dialer = func(ctx context.Context, _, _ string) (net.Conn, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
		},
		"the server hangs up on plain text": func(o *redis.Options) {
			o.Dialer = func(context.Context, string, string) (net.Conn, error) {
				conn, _ := net.Pipe()
				return closedByServer{conn}, nil
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				log := new(redistest.Log)
				m := warlock.NewMutex(s.Client(retryAtOnce, option), locktest.Key, locktest.LongTTL,
					warlock.WithLogger(log.Logger()), warlock.WithMaxWait(2*time.Second))
				locktest.Contains(t, fmt.Sprint(m.LockContext(t.Context())), "TLS?")
				locktest.Contains(t, log.String(), "TLS?")
			})
		})
	}
}

func TestCallsSurviveScriptFlush(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		ctx, client := t.Context(), s.Client()
		m := mutexOf(client)
		extend := func(context.Context) error { return m.Lease().Extend(ctx, time.Hour) }
		extendByID := func(context.Context) error {
			return warlock.Extend(ctx, client, locktest.Key, m.Lease().ID(), time.Hour)
		}
		for range 2 { // on first use, a client sends some scripts as source
			for _, call := range []contextCall{m.LockContext, extend, extendByID, m.UnlockContext} {
				s.Do("SCRIPT", "FLUSH")
				succeedsBy(t, 0, goCall(ctx, call))
			}
		}
		s.Kill()
		s.Restart()
		succeedsBy(t, 0, goCall(ctx, m.LockContext))
	})
}

// A server at maxmemory still renews and releases locks.
func TestFullServer(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, time.Second)
		m.Lock()
		s.Do("CONFIG", "SET", "maxmemory", 1)
		time.Sleep(2 * time.Second)
		succeedsBy(t, 0, goCall(t.Context(), m.UnlockContext))
		locktest.AssertOnlyFences(t, s)
	})
}

// The holder notices a missing key at its next renewal. The renewal does not
// re-create the key, and fencing tokens keep increasing.
func TestKeyDisappears(t *testing.T) {
	const ttl = 300 * time.Millisecond
	for _, command := range [][]any{{"FLUSHALL"}, {"DEL", locktest.Key}, {"SET", locktest.Key, "x"}} {
		t.Run(fmt.Sprint(command[0]), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				m := locktest.NewMutex(s, ttl)
				l := locktest.Lock(t, m)
				s.Do(command...)
				locktest.WaitExactly(t, ttl/3, l.Context().Done(), "the lease ends")
				mustMatch(t, context.Cause(l.Context()), warlock.ErrLeaseLost)
				if s.Get(locktest.Key) == l.ID() {
					t.Error("the key was created again")
				}
				s.Do("DEL", locktest.Key)
				if next := locktest.Lock(t, locktest.NewMutex(s, ttl)); next.Fence() <= l.Fence() {
					t.Errorf("the token went from %d to %d, want an increase", l.Fence(), next.Fence())
				}
				mustMatch(t, m.UnlockContext(t.Context()), warlock.ErrLeaseLost)
			})
		})
	}
}

// A deletion sends no notification, so a waiter polls after 4 s, however long the TTL is.
func TestWaiterNoticesDeletedKey(t *testing.T) {
	forLockers(t, "", func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		locked := goCall(t.Context(), newLocker(s.Client(), locktest.LongTTL).LockContext)
		waitSubscribed(t, s, 1)
		s.Do("DEL", locktest.Key)
		mustMatch(t, locktest.WaitExactly(t, 4*time.Second, locked, "the waiter has the lock"), nil)
	})
}
