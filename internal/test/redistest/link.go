package redistest

import (
	"context"
	"maps"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
)

// A Link is the network between some clients and their servers, which a test
// can slow down and break, in a bubble or in real time. The zero value delivers
// everything immediately. It is safe for concurrent use.
type Link struct {
	mu      sync.Mutex // guards all fields
	state   linkState
	fault   func(n int) Fault
	scripts int // script requests since Break
	conns   map[*linkConn]bool
	work    int // see Requests
	loop    eventLoop
}

// linkState is the part of a Link's configuration that applies to all connections.
type linkState struct {
	delay        time.Duration
	dialTrips    int
	jitter       func(conn int) time.Duration
	scriptTime   time.Duration
	neighbor     func() time.Duration
	replicaLag   func() time.Duration
	lossEnd      time.Time
	down, frozen bool
	dropMessages bool
	readOnly     bool
	errorReply   string
	fakeReplicas bool
	replicas     int
}

// A DialFunc has the type of redis.Options.Dialer.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// Client returns a client that connects to s over l.
func (l *Link) Client(s *Server, change ...func(*redis.Options)) *redis.Client {
	s.tb.Cleanup(l.Down) // see Freeze
	over := func(o *redis.Options) { o.Dialer = l.Dialer(s.Dial) }
	return s.Client(append([]func(*redis.Options){over}, change...)...)
}

// Dialer wraps dial so that its connections go over l.
func (l *Link) Dialer(dial DialFunc) DialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		if l.current().down || Resubscribing() {
			return nil, refused(network)
		}
		if err := l.awaitDial(ctx); err != nil {
			return nil, &net.OpError{Op: "dial", Net: network, Err: err}
		}
		server, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		c := newLinkConn(l, server)
		if !l.add(c) {
			_ = c.Close()
			return nil, refused(network)
		}
		go c.receive()
		return c, nil
	}
}

// awaitDial waits for as long as a dial takes, or until ctx ends.
func (l *Link) awaitDial(ctx context.Context) error {
	state := l.current()
	d := time.Duration(2*state.dialTrips)*state.delay + state.retransmitDelay(firstSYNRetry)
	if d == 0 {
		return nil
	}
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Resubscribing reports whether the caller is go-redis reconnecting a PubSub in
// a bubble. It holds a mutex while it does, so a slow handshake would deadlock
// the bubble with a call to Close. The library discards that connection anyway.
func Resubscribing() bool {
	var stack [64]uintptr
	callers := runtime.CallersFrames(stack[:runtime.Callers(0, stack[:])])
	for more := InVirtualTime(); more; {
		var caller runtime.Frame
		if caller, more = callers.Next(); strings.HasSuffix(caller.Function, "(*PubSub).reconnect") {
			return true
		}
	}
	return false
}

func refused(network string) error {
	return &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
}

// SetDelay delays each request and each reply by d, so a round trip takes 2d.
func (l *Link) SetDelay(d time.Duration) { l.update(func(s *linkState) { s.delay = d }) }

// SetJitter delays each request and each reply by a further jitter(conn), where conn numbers the
// connections. The packets of one connection stay in order. A nil jitter adds nothing.
func (l *Link) SetJitter(jitter func(conn int) time.Duration) {
	l.update(func(s *linkState) { s.jitter = jitter })
}

// SetDialRoundTrips makes a dial take n round trips instead of none. go-redis's handshake follows.
func (l *Link) SetDialRoundTrips(n int) { l.update(func(s *linkState) { s.dialTrips = n }) }

// TLSRoundTrips is how long a dial takes with TCP and TLS 1.2.
const TLSRoundTrips = 3

// Freeze holds all traffic in both directions until Thaw.
//
// go-redis holds a mutex while it reconnects a subscription, and a bubble's
// clock stops while a goroutine waits for a mutex. A test therefore hangs if a
// subscriber stops during such a handshake, unless Thaw or Down follows at once.
func (l *Link) Freeze() { l.update(func(s *linkState) { s.frozen = true }) }

// Thaw delivers the held traffic, even requests whose client has given up.
func (l *Link) Thaw() { l.update(func(s *linkState) { s.frozen = false }) }

// Down closes all connections, and refuses new ones until Up.
func (l *Link) Down() {
	l.update(func(s *linkState) { s.down = true })
	for _, c := range l.connections() {
		c.cut()
	}
}

// Up accepts connections again.
func (l *Link) Up() { l.update(func(s *linkState) { s.down = false }) }

// BreakSubscriptions closes the connections on which clients have subscribed.
func (l *Link) BreakSubscriptions() {
	for _, c := range l.connections() {
		if c.subscribed.Load() {
			c.cut()
		}
	}
}

// Silence makes the open connections drop whatever is sent on them, like a load
// balancer that has forgotten them. New connections work.
func (l *Link) Silence() {
	for _, c := range l.connections() {
		c.setFault(Dropped)
	}
}

// HangUp closes the open connections, like an idle timeout or CLIENT KILL. As under TLS, go-redis
// notices that only when it uses one. New connections work.
func (l *Link) HangUp() {
	for _, c := range l.connections() {
		c.opaque.Store(true)
		c.cut()
	}
}

// Reset makes the open connections fail a round trip after their next request, like a load balancer
// that has forgotten them and says so. New connections work.
func (l *Link) Reset() {
	for _, c := range l.connections() {
		c.resets.Store(true)
	}
}

// Demote makes the open connections reject scripts with READONLY, as if the server's
// name had moved to a new master. New connections work.
func (l *Link) Demote() {
	for _, c := range l.connections() {
		c.demoted.Store(true)
	}
}

// DemoteForGood is like Demote, but affects new connections too.
func (l *Link) DemoteForGood() { l.update(func(s *linkState) { s.readOnly = true }) }

// Promote undoes DemoteForGood.
func (l *Link) Promote() { l.update(func(s *linkState) { s.readOnly = false }) }

// readOnly is the reply of a replica to a write.
const readOnly = "READONLY You can't write against a read only replica."

// DropMessages sets whether pub/sub messages are dropped.
func (l *Link) DropMessages(drop bool) { l.update(func(s *linkState) { s.dropMessages = drop }) }

// SetError makes every command fail with the error reply text, such as "LOADING
// ...", without running. An empty text restores normal behavior.
func (l *Link) SetError(text string) { l.update(func(s *linkState) { s.errorReply = text }) }

// SetReplicas makes WAIT behave as if n replicas acknowledged every write at
// once. A WAIT for more blocks until its timeout, or until SetReplicas adds them.
func (l *Link) SetReplicas(n int) {
	l.update(func(s *linkState) { s.fakeReplicas, s.replicas = true, n })
}

// SetReplicaLag makes the replicas of SetReplicas take lag() to acknowledge. lag may be nil.
func (l *Link) SetReplicaLag(lag func() time.Duration) {
	l.update(func(s *linkState) { s.replicaLag = lag })
}

// A Fault is a failure injected into one request on a Link.
type Fault int

const (
	NoFault      Fault = iota
	Dropped            // never arrives, and the connection stops responding
	Unanswered         // runs, and the connection stops responding
	Disconnected       // runs, and the connection closes before the reply
	ProxyError         // runs, and a proxy replies that it lost the server
)

// InjectFaults calls fault to choose the Fault of each later request that runs a script,
// numbered from 1. A pipeline is one request. A nil fault stops the injection.
func (l *Link) InjectFaults(fault func(n int) Fault) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fault, l.scripts = fault, 0
}

// FailNext applies f to the next n requests that run a script.
func (l *Link) FailNext(n int, f Fault) {
	l.InjectFaults(func(i int) Fault {
		if i > n {
			return NoFault
		}
		return f
	})
}

// nextFault returns the fault of the next request that runs a script.
func (l *Link) nextFault() Fault {
	l.mu.Lock()
	l.scripts++
	fault, n := l.fault, l.scripts
	l.mu.Unlock()
	if fault == nil {
		return NoFault
	}
	return fault(n) // may block
}

func (l *Link) current() linkState {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state
}

// update modifies the state and delivers any packets that this unblocks.
func (l *Link) update(f func(*linkState)) {
	l.mu.Lock()
	f(&l.state)
	l.mu.Unlock()
	for _, c := range l.connections() {
		c.requests.flush()
		c.replies.flush()
	}
}

// add registers c, unless the link is down.
func (l *Link) add(c *linkConn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state.down {
		return false
	}
	if l.conns == nil {
		l.conns = make(map[*linkConn]bool)
	}
	l.conns[c] = true
	return true
}

func (l *Link) remove(c *linkConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
}

// connections returns the open connections, oldest first.
func (l *Link) connections() []*linkConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	byID := func(a, b *linkConn) int { return int(a.id - b.id) }
	return slices.SortedFunc(maps.Keys(l.conns), byID)
}
