package contract_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"runtime"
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

// TLS is not in question once the client has had a reply, even if only to the program's commands.
func TestErrorsDoNotNameTLSAfterAReply(t *testing.T) {
	for name, c := range map[string]struct {
		tls  *tls.Config // the test's dialer ignores it
		dial redistest.DialFunc
	}{
		"the server hangs": {new(tls.Config), func(ctx context.Context, _, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}},
		"the server hangs up": {nil, func(context.Context, string, string) (net.Conn, error) {
			conn, _ := net.Pipe()
			return closedByServer{conn}, nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client(retryAtOnce, func(o *redis.Options) { o.TLSConfig = c.tls })
				var failing atomic.Bool
				client.AddHook(redistest.Hook{Dial: func(next redis.DialHook) redis.DialHook {
					return func(ctx context.Context, network, addr string) (net.Conn, error) {
						if failing.Load() {
							return c.dial(ctx, network, addr)
						}
						return next(ctx, network, addr)
					}
				}})
				mustMatch(t, client.Ping(t.Context()).Err(), nil)
				failing.Store(true)
				s.Link.HangUp()
				err := mutexOf(client).LockContext(deadlineIn(t, 2*time.Second))
				mustMatch(t, err, warlock.ErrUnavailable)
				if strings.Contains(err.Error(), "TLS?") {
					t.Errorf("the error is %q", err)
				}
			})
		})
	}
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

// A proxy's backend is down for longer than an unrecognized error reply would be
// retried. Lock keeps waiting, and requests that did run leave nothing behind.
func TestProxyBackendIsDown(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := mutexOf(s.Client(failFast))
		locktest.LockOnce(t, m)
		s.Link.InjectFaults(func(int) redistest.Fault { return redistest.ProxyError })
		mustMatch(t, returnsAfter(t.Context(), t, 0, tryLockErr(m.TryLockContext)),
			warlock.ErrUnavailable)
		locked := goCall(t.Context(), m.LockContext)
		time.Sleep(4 * time.Second)
		s.Link.InjectFaults(nil)
		succeedsBy(t, maxPoll, locked)
		s.Link.FailNext(1, redistest.ProxyError)
		locktest.Unlock(t, m)
		locktest.AssertOnlyFences(t, s)
	})
}

// An outage that new connections do not end is no flood. Each lease makes 4 attempts to renew,
// or 5 in a Keyed, which begins early. A read-only server gets each twice, or four times if it is
// first merged with others.
func TestOutageIsNoFlood(t *testing.T) {
	locks := 10_000
	if !redistest.Long() {
		locks = 500
	}
	kinds := map[string]int{"Mutex": 4, "Keyed": 5}
	outages := map[string]struct {
		outage   func(*redistest.Link)
		requests int // at most, for each attempt
	}{
		"frozen":    {(*redistest.Link).Freeze, 1},
		"read-only": {(*redistest.Link).DemoteForGood, 4},
	}
	for name, c := range outages {
		for kind, attempts := range redistest.SampleFor(name, outages, kinds) {
			t.Run(name+", "+kind, func(t *testing.T) {
				redistest.AllowPoolWaits(t)
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					client := s.Client(locktest.NoRetries, func(o *redis.Options) { o.PoolSize = stalePool })
					requests := countRenewals(client)
					held := staleKinds[kind](t, []redis.UniversalClient{client}, locks)
					requests.Store(0)
					c.outage(s.Link)
					before, most := runtime.NumGoroutine(), 0
					for range 4 * staleTTL / time.Second {
						time.Sleep(time.Second / 2)
						s.WaitIdle()
						most = max(most, runtime.NumGoroutine()-before)
					}
					t.Logf("%d renewals, %d goroutines", requests.Load(), most)
					if most > attempts*locks {
						t.Errorf("the renewals took %d goroutines, want at most %d", most, attempts*locks)
					}
					mustMatch(t, context.Cause(held[locks-1].ctx), warlock.ErrLeaseLost)
					if n, limit := requests.Load(), int64(c.requests*attempts*locks); n > limit {
						t.Errorf("%d renewals were sent, want at most %d", n, limit)
					}
					s.Link.Down()
				})
			})
		}
	}
}

// countRenewals counts the renewals that client is asked to send, including merged ones.
func countRenewals(client *redis.Client) *atomic.Int64 {
	n := new(atomic.Int64)
	count := func(cmds ...redis.Cmder) {
		for _, cmd := range cmds {
			if redistest.IsScript(cmd) {
				n.Add(int64(max(1, redistest.MergedRequests(cmd))))
			}
		}
	}
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			count(cmd)
			return next(ctx, cmd)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			count(cmds...)
			return next(ctx, cmds)
		},
	})
	return n
}
