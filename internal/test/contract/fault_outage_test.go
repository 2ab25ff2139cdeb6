package contract_test

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// go-redis dials five times before it reports a refused connection. A wait that times out sooner
// still reports that cause. It finds that with a dial of its own, through the client's hooks.
func TestRefusedConnectionIsNamed(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) {
			o.Dialer = func(context.Context, string, string) (net.Conn, error) {
				t.Error("a dial bypassed the hook")
				return nil, io.EOF
			}
		})
		client.AddHook(dialing(s.Dial))
		s.Link.Down()
		m := mutexOf(client)
		err := m.LockContext(deadlineIn(t, 200*time.Millisecond))
		mustMatch(t, err, syscall.ECONNREFUSED, warlock.ErrUnavailable)
		err = tryLockErr(m.TryLockContext)(t.Context())
		mustMatch(t, err, syscall.ECONNREFUSED, warlock.ErrUnavailable)
	})
}

// A closedByServer is a connection that the server closes after the first request.
type closedByServer struct{ net.Conn }

func (closedByServer) Write(p []byte) (int, error) { return len(p), nil }
func (closedByServer) Read([]byte) (int, error)    { return 0, io.EOF }

// The error suggests that only one side uses TLS, unless the client has had a reply, even if only
// to the program's commands.
func TestErrorsNameTLS(t *testing.T) {
	ignoresHandshake := func(ctx context.Context, _, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	hangsUp := func(context.Context, string, string) (net.Conn, error) {
		conn, _ := net.Pipe()
		return closedByServer{conn}, nil
	}
	for config, dial := range map[*tls.Config]redistest.DialFunc{{}: ignoresHandshake, nil: hangsUp} {
		for _, replied := range []bool{false, true} {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client(retryAtOnce, func(o *redis.Options) { o.TLSConfig = config })
				if replied { // the test's dialer ignores TLSConfig
					mustMatch(t, client.Ping(t.Context()).Err(), nil)
					s.Link.HangUp()
				}
				client.AddHook(dialing(dial))
				err := mutexOf(client).LockContext(deadlineIn(t, 2*time.Second))
				mustMatch(t, err, warlock.ErrUnavailable)
				if strings.Contains(err.Error(), "TLS?") == replied {
					t.Errorf("TLS: %v, replied: %v: the error is %q", config != nil, replied, err)
				}
			})
		}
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

// In an outage that new connections do not end, each lease makes a few attempts to renew.
func TestOutageIsNoFlood(t *testing.T) {
	const locks, ttl = 100, 9 * time.Second
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, outage := range []func(*redistest.Link){
			(*redistest.Link).Freeze, (*redistest.Link).DemoteForGood,
		} {
			s.Do("FLUSHALL")
			link := new(redistest.Link)
			client := link.Client(s, locktest.NoRetries, func(o *redis.Options) { o.PoolSize = 20 })
			leases := lockEach(warlock.NewKeyed(client, locktest.Prefix, ttl), numberedIDs(locks))
			before := link.Requests()
			outage(link)
			time.Sleep(2 * ttl)
			mustMatch(t, context.Cause(leases[locks-1].Context()), warlock.ErrLeaseLost)
			if n := link.Requests() - before; n > 25*locks {
				t.Errorf("%d renewals were sent for %d leases", n, locks)
			}
			link.Down()
		}
	})
}
