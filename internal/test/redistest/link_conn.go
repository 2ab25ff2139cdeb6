package redistest

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/warlock-go/warlock/internal/bubble"
)

// A linkConn is a client's connection over a Link.
type linkConn struct {
	*bubble.Conn // the client's end
	id           int64
	link         *Link
	server       net.Conn
	marker       marker // unique, because Links can be chained

	requests, replies          pipe
	subscribed, ended, demoted atomic.Bool
	opaque                     atomic.Bool // go-redis cannot see that it has ended
	resets                     atomic.Bool // the next request that arrives ends it

	mu       sync.Mutex // guards the fields below
	splitter splitter
	fault    Fault
	stubs    []stub // one for each marker that is awaiting its reply
}

var connections atomic.Int64

func newLinkConn(l *Link, server net.Conn) *linkConn {
	c := &linkConn{id: connections.Add(1), link: l, server: server}
	c.marker = marker(fmt.Sprintf("%s%d.", markerPrefix, c.id))
	c.Conn = bubble.NewConn(c)
	c.requests = pipe{link: l, conn: int(c.id), deliver: c.toServer}
	c.replies = pipe{link: l, conn: int(c.id), deliver: c.toClient}
	return c
}

// A stub is a reply that the link fabricates. The server is sent a marker
// instead of the command, so that the stub keeps its position among the replies.
type stub struct {
	errorReply string

	replicas int // WAIT's arguments, if errorReply is empty
	timeout  time.Duration
}

// Carry implements bubble.Carrier.
func (c *linkConn) Carry(p []byte) {
	c.mu.Lock()
	commands := c.splitter.split(p)
	c.mu.Unlock()
	if slices.ContainsFunc(commands,
		func(c command) bool { return strings.HasPrefix(c.name, "eval") }) {
		if f := c.link.nextFault(); f != NoFault {
			c.setFault(f)
		}
	}
	var packets []packet
	for _, read := range c.link.reads(commands) {
		if request := c.request(read); len(request) > 0 {
			packets = append(packets, packet{data: request, unread: true, cost: c.link.count(read)})
		}
	}
	if len(packets) > 0 {
		c.requests.push(packets...)
	}
}

// request returns the bytes to send to the server for commands.
func (c *linkConn) request(commands []command) (request []byte) {
	state := c.link.current()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fault == Dropped || state.down { // Down closes the connections one by one
		return nil
	}
	for _, cmd := range commands {
		switch {
		case state.errorReply != "" && !strings.HasPrefix(cmd.name, markerPrefix):
			c.stubs = append(c.stubs, stub{errorReply: state.errorReply})
			request = append(request, c.marker.request()...)
		case (state.readOnly || c.demoted.Load()) && strings.HasPrefix(cmd.name, "eval"):
			c.stubs = append(c.stubs, stub{errorReply: readOnly})
			request = append(request, c.marker.request()...)
		case state.fakeReplicas && cmd.name == "wait" && len(cmd.args) == 2:
			replicas, _ := strconv.Atoi(string(cmd.args[0]))
			ms, _ := strconv.Atoi(string(cmd.args[1]))
			c.stubs = append(c.stubs,
				stub{replicas: replicas, timeout: time.Duration(ms) * time.Millisecond})
			// The server still decides whether the user may call WAIT.
			request = append(request, c.marker.request()...)
			request = append(request, "*3\r\n$4\r\nwait\r\n$1\r\n0\r\n$1\r\n0\r\n"...)
		default:
			request = append(request, cmd.raw...)
		}
		if strings.HasSuffix(cmd.name, "subscribe") {
			c.subscribed.Store(true)
		}
	}
	return request
}

// Closed implements bubble.Carrier.
func (c *linkConn) Closed() {
	c.replies.discard()
	c.requests.push(packet{}) // close after the requests in flight
}

func (c *linkConn) toServer(data []byte) {
	if data == nil || c.resets.Load() {
		c.link.remove(c)
		_ = c.server.Close() // may already be closed
		return
	}
	_, _ = c.server.Write(data) // receive notices a broken connection
}

func (c *linkConn) toClient(data []byte) {
	switch {
	case data != nil:
		c.Deliver(data)
	case c.resets.Load():
		c.End(&net.OpError{Op: "read", Net: "tcp", Err: syscall.ECONNRESET})
	default:
		c.ended.Store(true)
		c.End(io.EOF)
	}
}

// Write succeeds after a HangUp, as the first write to such a socket does. The read then fails.
func (c *linkConn) Write(p []byte) (int, error) {
	if c.opaque.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// cut closes both ends of the connection and drops the data in flight.
func (c *linkConn) cut() {
	c.requests.discard()
	c.replies.discard()
	c.toClient(nil)
	c.toServer(nil)
}

func (c *linkConn) setFault(f Fault) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fault = f
}

// takeFault returns the fault for the next reply. Only ProxyError is then cleared.
func (c *linkConn) takeFault() Fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.fault
	if f == ProxyError {
		c.fault = NoFault
	}
	return f
}

// receive forwards the server's replies until the connection ends.
func (c *linkConn) receive() {
	for in := bufio.NewReader(c.server); ; {
		reply, err := c.read(in)
		switch f := c.takeFault(); {
		case f == Dropped || f == Unanswered:
		case err != nil || f == Disconnected:
			c.replies.push(packet{})
		case f == ProxyError:
			c.replies.push(packet{data: []byte("-upstream failure\r\n")}) // as Envoy does
		case c.subscribed.Load() && c.link.current().dropMessages && isMessage(reply.data):
		default:
			c.replies.push(reply)
		}
		if err != nil {
			return
		}
	}
}

// read returns the server's next reply, or the stub that replaces it.
func (c *linkConn) read(in *bufio.Reader) (packet, error) {
	value, err := appendValue(nil, in)
	if err != nil || !c.marker.isReply(value) {
		return packet{data: value}, err
	}
	s := c.takeStub()
	if s.errorReply != "" {
		return packet{data: []byte("-" + s.errorReply + "\r\n")}, nil
	}
	if value, err = appendValue(nil, in); err != nil || value[0] == '-' {
		return packet{data: value}, err
	}
	return packet{wait: &s}, nil
}

func (c *linkConn) takeStub() (s stub) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, c.stubs = c.stubs[0], c.stubs[1:]
	return s
}

func isMessage(value []byte) bool {
	return len(value) > 1 && bytes.HasPrefix(value[1:], []byte("3\r\n$7\r\nmessage\r\n"))
}

// SyscallConn lets go-redis detect a closed idle connection, as it does on a socket.
func (c *linkConn) SyscallConn() (syscall.RawConn, error) { return idleCheck{c}, nil }

type idleCheck struct{ conn *linkConn }

func (idleCheck) Control(func(uintptr)) error    { return nil }
func (idleCheck) Write(func(uintptr) bool) error { return nil }

func (c idleCheck) Read(func(uintptr) bool) error {
	if c.conn.ended.Load() && !c.conn.opaque.Load() {
		return io.EOF
	}
	return nil
}
