package redistest

import (
	"bytes"
	"context"
	"maps"
	"net"
	"runtime/debug"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
)

// A Link is the network between some clients and their servers, which a test can
// slow down and break. It works in a bubble and in real time. The zero value
// delivers everything at once. Its methods may be called concurrently.
type Link struct {
	mu      sync.Mutex // guards all fields
	state   lineState
	fault   func(n int) Fault
	scripts int // requests since Break
	conns   map[*lineConn]bool
}

// lineState is what a Line does with all of its connections.
type lineState struct {
	delay        time.Duration
	down, frozen bool
	dropMessages bool
	errorReply   string
	fakeReplicas bool
	replicas     int
}

// A DialFunc connects a client, as redis.Options.Dialer does.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// Client returns a client of s that connects over the line.
func (l *Link) Client(s *Server, change ...func(*redis.Options)) *redis.Client {
	s.tb.Cleanup(l.Down) // see Freeze
	over := func(o *redis.Options) { o.Dialer = l.Dialer(s.Dial) }
	return s.Client(append([]func(*redis.Options){over}, change...)...)
}

// Dialer returns a DialFunc that connects with dial, over the line.
func (l *Link) Dialer(dial DialFunc) DialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		if l.current().down || resubscribing() {
			return nil, refused(network)
		}
		server, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		c := newLineConn(l, server)
		if !l.add(c) {
			_ = c.Close()
			return nil, refused(network)
		}
		go c.receive()
		return c, nil
	}
}

// resubscribing reports whether go-redis is replacing the connection of a PubSub
// in a bubble. It holds a mutex meanwhile, so a handshake that took time would
// deadlock the bubble with a call of Close. The library discards that connection
// anyway.
func resubscribing() bool {
	return InVirtualTime() && bytes.Contains(debug.Stack(), []byte("(*PubSub).reconnect("))
}

func refused(network string) error {
	return &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
}

// SetDelay makes each request and each reply take d, so a round trip takes 2d.
// To connect takes no time, but go-redis's handshake takes round trips.
func (l *Link) SetDelay(d time.Duration) { l.change(func(s *lineState) { s.delay = d }) }

// Freeze holds back everything that is sent, in both directions, until Thaw.
//
// go-redis holds a mutex while it reconnects a subscription, and a bubble's time stands
// still while a goroutine waits for a mutex. So a test hangs if a mailbox closes during
// such a handshake on a frozen line, unless Thaw or Down follows at once.
func (l *Link) Freeze() { l.change(func(s *lineState) { s.frozen = true }) }

// Thaw delivers what Freeze held back, even requests whose client has given up.
func (l *Link) Thaw() { l.change(func(s *lineState) { s.frozen = false }) }

// Down closes all connections, and refuses new ones until Up.
func (l *Link) Down() {
	l.change(func(s *lineState) { s.down = true })
	for _, c := range l.connections() {
		c.cut()
	}
}

// Up accepts connections again.
func (l *Link) Up() { l.change(func(s *lineState) { s.down = false }) }

// BreakSubscriptions closes the connections on which clients have subscribed.
func (l *Link) BreakSubscriptions() {
	for _, c := range l.connections() {
		if c.subscribed.Load() {
			c.cut()
		}
	}
}

// DropMessages sets whether pub/sub messages get lost.
func (l *Link) DropMessages(drop bool) { l.change(func(s *lineState) { s.dropMessages = drop }) }

// SetError answers every command with an error reply, such as "LOADING ...",
// instead of running it. An empty text ends that.
func (l *Link) SetError(text string) { l.change(func(s *lineState) { s.errorReply = text }) }

// SetReplicas answers WAIT as if n replicas acknowledged every write at once. A
// WAIT for more returns at its timeout, or when SetReplicas provides them.
func (l *Link) SetReplicas(n int) {
	l.change(func(s *lineState) { s.fakeReplicas, s.replicas = true, n })
}

// A Fault is what happens to one request on a Line.
type Fault int

const (
	None         Fault = iota
	Dropped            // it never arrives, and the connection stays silent
	Unanswered         // it runs, and the connection stays silent
	Disconnected       // it runs, and the connection closes before the reply
	ProxyError         // it runs, and a proxy replies that it has lost the server
)

// Break calls fault for each request that runs a script from now on, counting from
// 1. A pipeline is one request. Break(nil) leaves later requests alone.
func (l *Link) Break(fault func(n int) Fault) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fault, l.scripts = fault, 0
}

// BreakFirst applies f to the next n requests that run a script.
func (l *Link) BreakFirst(n int, f Fault) {
	l.Break(func(i int) Fault {
		if i > n {
			return None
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
		return None
	}
	return fault(n) // may block
}

func (l *Link) current() lineState {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state
}

// change changes the state, and delivers what was waiting for that.
func (l *Link) change(f func(*lineState)) {
	l.mu.Lock()
	f(&l.state)
	l.mu.Unlock()
	for _, c := range l.connections() {
		c.requests.flush()
		c.replies.flush()
	}
}

// add registers c, unless the line is down.
func (l *Link) add(c *lineConn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state.down {
		return false
	}
	if l.conns == nil {
		l.conns = make(map[*lineConn]bool)
	}
	l.conns[c] = true
	return true
}

func (l *Link) remove(c *lineConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
}

// connections returns the open connections, the oldest first.
func (l *Link) connections() []*lineConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.SortedFunc(maps.Keys(l.conns), func(a, b *lineConn) int { return int(a.id - b.id) })
}
