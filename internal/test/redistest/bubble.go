package redistest

import (
	"context"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/warlock-go/warlock/internal/bubble"
)

// InBubble runs test in a testing/synctest bubble, with a server that follows
// the bubble's clock. Requests take no time. The server is WARLOCK_REDIS_SERVER
// if that is set, and otherwise miniredis. They differ by a millisecond:
// miniredis expires a key at its deadline, and Redis just after it.
//
// The test fails if a goroutine outlives it by a minute. A test that exhausts a
// connection pool must call AllowPoolWaits first.
func InBubble(t *testing.T, test func(t *testing.T, s *Server)) {
	t.Helper()
	Bubble(t, func(t *testing.T) { test(t, StartInBubble(t)) })
}

// InBubbleWithScripts is like InBubble, but a real server keeps its script
// cache between such tests. It is for thousands of small tests that do not
// depend on the cache and take less time than loading the scripts.
func InBubbleWithScripts(t *testing.T, test func(t *testing.T, s *Server)) {
	t.Helper()
	Bubble(t, func(t *testing.T) {
		test(t, startVirtual(t, &virtual{real: useRealServer(), keepScripts: true}))
	})
}

// ParallelInBubble runs InBubble in a parallel subtest, which may start after
// it returns.
func ParallelInBubble(t *testing.T, test func(t *testing.T, s *Server)) {
	t.Helper()
	name := "memory"
	if useRealServer() {
		name = "server"
	}
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		InBubble(t, test)
	})
}

// OnRedis is like InBubble, but needs a real server, which it starts with args.
// It skips the test unless WARLOCK_REDIS_SERVER is set.
func OnRedis(t *testing.T, test func(t *testing.T, s *Server), args ...string) {
	t.Helper()
	SkipWithoutServer(t)
	Bubble(t, func(t *testing.T) { test(t, StartInBubble(t, args...)) })
}

// OnMiniredis is like InBubble, but always uses miniredis, available as s.Mini.
func OnMiniredis(t *testing.T, test func(t *testing.T, s *Server)) {
	t.Helper()
	Bubble(t, func(t *testing.T) { test(t, startVirtual(t, &virtual{})) })
}

// Bubble is like InBubble, for a test that starts its own servers.
func Bubble(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	if useRealServer() {
		requireServer(t)
		requireClock(t)
	}
	collectLess()
	seedJitter(t)
	emptiedBy.Store("")
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // after the clients are closed
		test(t)
	})
}

// StartInBubble starts another server in the current bubble. miniredis ignores args.
func StartInBubble(t *testing.T, args ...string) *Server {
	t.Helper()
	return startVirtual(t, &virtual{real: useRealServer(), args: args})
}

// BubbleClient returns a new client for r. The caller must close it.
func BubbleClient(r *bubble.Redis) *redis.Client {
	return redis.NewClient(&redis.Options{
		Addr: bubble.Addr, Dialer: r.Dial,
		// go-redis retries this handshake under a mutex, which can stall a bubble's clock.
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	})
}

// AllowPoolWaits lets t's single bubble exhaust a connection pool. Call it
// before starting the bubble. Neither t nor its parents may be parallel.
//
// go-redis keeps the timers for pool waits in a global sync.Pool, and using a
// timer from another bubble is fatal. Two garbage collections empty a sync.Pool.
func AllowPoolWaits(t *testing.T) {
	t.Setenv("REDISTEST_ALONE", "1") // panics in a parallel test
	test, _, _ := strings.Cut(t.Name(), "/")
	emptyPools := func() { runtime.GC(); runtime.GC() }
	if emptiedBy.Swap("") != test {
		emptyPools()
	}
	t.Cleanup(func() {
		emptyPools()
		emptiedBy.Store(test)
	})
}

// emptiedBy names the top-level test whose last case has left the pools empty, so that its next
// case need not empty them. Between two such tests, another may wait for a pool in real time.
var emptiedBy atomic.Value

// WaitIdle waits until all other goroutines in the bubble are blocked. Outside
// a bubble it does nothing.
func (s *Server) WaitIdle() {
	if s.virtual != nil {
		synctest.Wait()
	}
}

// InVirtualTime reports whether the caller runs in a bubble.
func InVirtualTime() bool {
	now := time.Now()
	return now == now.Round(0) // a bubble's time has no monotonic reading
}

func useRealServer() bool { return os.Getenv(serverVariable) != "" }

// virtual is the state of a Server that runs in a bubble.
type virtual struct {
	real        bool
	args        []string
	keepScripts bool

	mu      sync.Mutex // guards backend
	backend backend
}

// A backend is a *reusingRedis or a *lockstep. A restart replaces it.
type backend interface {
	Dial(ctx context.Context, network, addr string) (net.Conn, error)
	Close()
}

var virtualServers atomic.Int64

func startVirtual(t *testing.T, v *virtual) *Server {
	t.Helper()
	// Nothing listens on this address. A host name would cause a DNS lookup.
	addr := fmt.Sprint("127.0.0.1:", 1+virtualServers.Add(1)%65535)
	s := &Server{Addr: addr, Link: new(Link), tb: t, virtual: v}
	s.boot()
	t.Cleanup(s.Kill)
	if v.real {
		s.Link.SetReplicas(0)
	}
	s.Admin = s.Client(func(o *redis.Options) { o.Dialer = new(Link).Dialer(v.dial) })
	return s
}

// boot starts an empty backend.
func (s *Server) boot() {
	s.tb.Helper()
	v := s.virtual
	var b backend
	if v.real {
		b = &lockstep{process: acquireProcess(s.tb, v.args, v.keepScripts)}
	} else {
		mini := startReusing()
		b, s.Mini = mini, mini.Mini
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.backend = b
}

func (v *virtual) current() backend {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.backend
}

func (v *virtual) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	return v.current().Dial(ctx, network, addr)
}
