package redistest

import (
	"context"
	"fmt"
	"net"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/bubble"
)

// InBubble runs test in a bubble of testing/synctest, with a server whose clock is
// the bubble's. Requests take no time. The server is the one that
// WARLOCK_REDIS_SERVER names, or else a miniredis. They differ by a millisecond:
// a key of miniredis expires at its deadline, and a key of Redis just after it.
//
// The test fails if a goroutine is left a minute after it. If its callers wait for
// a connection of a pool, it must call AllowPoolWaits first.
func InBubble(t *testing.T, test func(t *testing.T, s *Server)) {
	t.Helper()
	Bubble(t, func(t *testing.T) { test(t, StartInBubble(t)) })
}

// InBubbleWithScripts is InBubble for thousands of small tests to which it does not
// matter whether the server knows the scripts. A real server keeps them from one such
// test to the next, because to load them takes longer than the test.
func InBubbleWithScripts(t *testing.T, test func(t *testing.T, s *Server)) {
	t.Helper()
	Bubble(t, func(t *testing.T) {
		test(t, startVirtual(t, &virtual{real: named(), keepScripts: true}))
	})
}

// ParallelInBubble is InBubble in a parallel subtest. It may return before the test has begun.
func ParallelInBubble(t *testing.T, test func(t *testing.T, s *Server)) {
	t.Helper()
	name := "memory"
	if named() {
		name = "server"
	}
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		InBubble(t, test)
	})
}

// OnRedis is InBubble for a test that needs a real server, which it starts with
// args. It skips the test unless WARLOCK_REDIS_SERVER names one.
func OnRedis(t *testing.T, test func(t *testing.T, s *Server), args ...string) {
	t.Helper()
	SkipUnlessNamed(t)
	Bubble(t, func(t *testing.T) { test(t, StartInBubble(t, args...)) })
}

// OnMiniredis is InBubble for a test that needs s.Mini.
func OnMiniredis(t *testing.T, test func(t *testing.T, s *Server)) {
	t.Helper()
	Bubble(t, func(t *testing.T) { test(t, startVirtual(t, &virtual{})) })
}

// Bubble is InBubble for a test that starts its servers itself.
func Bubble(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	if named() {
		requireServer(t)
		requireClock(t)
	}
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // after the clients are closed
		test(t)
	})
}

// StartInBubble starts one more server in a bubble. A miniredis ignores args.
func StartInBubble(t *testing.T, args ...string) *Server {
	t.Helper()
	return startVirtual(t, &virtual{real: named(), args: args})
}

// AllowPoolWaits lets the one bubble of t exhaust the pool of a client. Call it
// before the bubble. Neither t nor its parents may be parallel.
//
// go-redis keeps the timers for such waits in a global sync.Pool, and to use a
// timer of another bubble is fatal. Two garbage collections empty a sync.Pool.
func AllowPoolWaits(t *testing.T) {
	t.Setenv("REDISTEST_ALONE", "1") // panics in a parallel test
	emptyPools := func() { runtime.GC(); runtime.GC() }
	emptyPools()
	t.Cleanup(emptyPools)
}

// WaitIdle waits until all other goroutines of the bubble are blocked. It does
// nothing for a server in real time.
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

func named() bool { return os.Getenv(serverVariable) != "" }

// virtual is what a Server in a bubble has instead of a port.
type virtual struct {
	real        bool
	args        []string
	keepScripts bool

	mu      sync.Mutex // guards backend
	backend backend
}

// A backend is one run of a server in a bubble: a *bubble.Redis or a *lockstep.
type backend interface {
	Dial(ctx context.Context, network, addr string) (net.Conn, error)
	Close()
}

var virtualServers atomic.Int64

func startVirtual(t *testing.T, v *virtual) *Server {
	t.Helper()
	// Nobody listens at the address. go-redis would look up a name.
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
		mini := bubble.Start()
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
