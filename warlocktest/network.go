package warlocktest

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"github.com/warlock-go/warlock/internal/bubble"
)

// errDown is the error that clients get while the network is down.
type errDown struct{}

func (errDown) Error() string { return "warlocktest: Redis is down: call Up to end the outage" }

// Is makes errDown look like a connection that broke during a reply. io.EOF would look
// like a server that requires TLS. errDown wraps nothing, because go-redis unwraps some errors.
func (errDown) Is(target error) bool { return target == io.ErrUnexpectedEOF }

var errClosed = errors.New("warlocktest: Redis used after its test ended")

// A network connects clients to the server in memory. It is safe for concurrent
// use.
//
// Connections that stay idle during an outage survive it. A client does not notice
// that an idle pooled connection is broken, so its calls would otherwise keep
// failing after the outage, once per connection.
type network struct {
	server *bubble.Redis
	before func() // called before each request reaches the server

	serveMu sync.Mutex // held while the server accepts a connection or closes

	mu    sync.Mutex // guards the following
	state state
	conns map[*conn]struct{} // open connections
	held  []func()           // what happens to connections once the state is no longer frozen
}

type state int

const (
	up     state = iota // data is delivered
	frozen              // data is held back
	down                // sending data breaks the connection
	closed              // like down, and dialing fails too
)

func newNetwork(server *bubble.Redis, before func()) *network {
	return &network{server: server, before: before, conns: make(map[*conn]struct{})}
}

// dial connects a client. It succeeds even while the network is down, because a
// failed dial would make the client back off before it retries.
func (n *network) dial(context.Context, string, string) (net.Conn, error) {
	c := &conn{network: n}
	c.Conn = bubble.NewConn(requests{c})
	c.serverEnd = bubble.NewConn(replies{c})
	n.serveMu.Lock()
	defer n.serveMu.Unlock()
	if !n.add(c) {
		return nil, errClosed
	}
	// Do not hold n.mu here: a script that publishes needs it while holding the
	// server's lock.
	n.server.Serve(c.serverEnd)
	return c, nil
}

// add registers c. It returns false if the network is closed.
func (n *network) add(c *conn) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.state != closed {
		n.conns[c] = struct{}{}
	}
	return n.state != closed
}

// set changes the state. down and closed break the connections that are waiting for a reply.
func (n *network) set(s state) {
	n.before() // for the requests that are held
	n.mu.Lock()
	defer n.mu.Unlock()
	n.state = s
	if s == frozen {
		return
	}
	for _, event := range n.held {
		event()
	}
	n.held = nil
	for c := range n.conns {
		if s != up && c.reads.Load() > 0 {
			c.disconnect()
		}
	}
}

func (n *network) current() state {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state
}

// pass calls event with mu held: now, or in order with the others after a freeze.
func (n *network) pass(event func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.state == frozen {
		n.held = append(n.held, event)
	} else {
		event()
	}
}

// deliver delivers p to one end of c, or breaks c if the network is down.
func (n *network) deliver(c *conn, to *bubble.Conn, p []byte) {
	n.pass(func() {
		if n.state == up {
			to.Deliver(p)
		} else {
			c.disconnect()
		}
	})
}

func (n *network) forget(c *conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.conns, c)
}

// close ends all connections and stops the server.
func (n *network) close() {
	n.serveMu.Lock()
	defer n.serveMu.Unlock()
	n.set(closed)
	n.server.Close()
}

// A conn is a client's end of a connection.
type conn struct {
	*bubble.Conn
	serverEnd *bubble.Conn // the server's end
	network   *network
	reads     atomic.Int32 // number of Read calls in progress
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	c.reads.Add(1)
	defer c.reads.Add(-1)
	if c.network.current() >= down { // a subscriber only reads, so it would block forever
		c.disconnect()
	}
	return c.Conn.Read(p)
}

// disconnect breaks the connection at both ends.
func (c *conn) disconnect() {
	c.Conn.End(errDown{})
	c.serverEnd.End(errDown{})
}

// requests carries what the client writes.
type requests struct{ conn *conn }

func (r requests) Carry(p []byte) {
	n := r.conn.network
	n.before() // without n.mu: the server may be busy
	n.deliver(r.conn, r.conn.serverEnd, p)
}

func (r requests) Closed() {
	r.conn.network.pass(func() { r.conn.serverEnd.End(io.EOF) })
	r.conn.network.forget(r.conn)
}

// replies carries what the server writes.
type replies struct{ conn *conn }

func (r replies) Carry(p []byte) { r.conn.network.deliver(r.conn, r.conn.Conn, p) }

func (r replies) Closed() { r.conn.Conn.End(io.EOF) }
