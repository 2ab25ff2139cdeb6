package redistest

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/bubble"
)

// A lockstep is a real server that runs in a bubble's virtual time.
//
// A bubble's clock stops while a goroutine reads from a socket, so each request
// is one synchronous step: set the server's clock to the bubble's, send the
// request, and read its replies and any messages that it published. Nothing
// reads from the server between steps, so virtual time can advance. A request
// takes no virtual time, however slow the machine is.
//
// Commands that block in the server, such as BLPOP or CLIENT PAUSE, cannot
// work. WAIT is emulated by the Link.
type lockstep struct {
	mu      sync.Mutex // held during a step; guards the fields below
	process *process   // nil after Close
	offset  time.Duration
	conns   []*lockstepConn
}

// A lockstepConn is a connection to a lockstep.
type lockstepConn struct {
	server *lockstep
	client *bubble.Conn
	socket net.Conn
	in     *bufio.Reader

	splitter  splitter
	listening bool // the server may push messages
}

const stepMarker marker = markerPrefix + "step"

func (s *lockstep) Dial(_ context.Context, network, _ string) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.process == nil {
		return nil, refused(network)
	}
	socket, err := net.Dial("tcp", s.process.Addr)
	if err != nil {
		return nil, err
	}
	c := &lockstepConn{server: s, socket: socket, in: bufio.NewReader(socket)}
	c.client = bubble.NewConn(c)
	s.conns = append(s.conns, c)
	return c.client, nil
}

// Close closes all connections and releases the process.
func (s *lockstep) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.conns) > 0 {
		s.conns[0].closeLocked()
	}
	if s.process != nil {
		s.process.release()
		s.process = nil
	}
}

func (s *lockstep) setOffset(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.offset = d
}

// Carry implements bubble.Carrier by running one step.
func (c *lockstepConn) Carry(p []byte) {
	s := c.server
	s.mu.Lock()
	defer s.mu.Unlock()
	commands := c.splitter.split(p)
	if len(commands) == 0 || !slices.Contains(s.conns, c) {
		return
	}
	var request []byte
	mayDisconnect := false // whether other clients may be disconnected
	for _, cmd := range commands {
		request = append(request, cmd.raw...)
		c.listening = c.listening || strings.HasSuffix(cmd.name, "subscribe") ||
			cmd.name == "monitor"
		if isAdmin(cmd) {
			s.process.dirty, mayDisconnect = true, true
		}
	}
	s.process.StopClock(time.Now().Add(s.offset))
	c.send(request)
	c.receiveLocked(len(commands))

	others := slices.DeleteFunc(slices.Clone(s.conns), func(other *lockstepConn) bool {
		return other == c || !other.listening && !mayDisconnect
	})
	for _, other := range others {
		other.send(nil)
	}
	for _, other := range others {
		other.receiveLocked(0)
	}
}

// isAdmin reports whether c may change more than the server's data and scripts.
func isAdmin(c command) bool {
	switch c.name {
	case "acl", "config", "debug", "replicaof", "shutdown", "cluster", "function":
		return true
	case "client":
		return len(c.args) > 0 && strings.EqualFold(string(c.args[0]), "kill")
	}
	return false
}

// send writes request followed by a marker.
func (c *lockstepConn) send(request []byte) {
	_ = c.socket.SetDeadline(time.Now().Add(HangTimeout))           // sockets use real time
	_, _ = c.socket.Write(append(request, stepMarker.request()...)) // the next read reports errors
}

// receiveLocked forwards everything that the server sends before the marker's
// reply. commands is the number of commands that preceded the marker.
func (c *lockstepConn) receiveLocked(commands int) {
	var replies []byte
	for ; ; commands-- {
		more, err := appendValue(replies, c.in)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			panic("redistest: no reply from the server; blocking commands cannot run in a bubble")
		}
		// Valkey 9 checks authentication before it looks up a command.
		last := more[len(replies):]
		refused := commands <= 0 && bytes.HasPrefix(last, []byte("-NOAUTH"))
		if err != nil || refused || stepMarker.isReply(last) {
			c.client.Deliver(replies)
			if err != nil {
				c.closeLocked()
			}
			return
		}
		replies = more
	}
}

// Closed implements bubble.Carrier.
func (c *lockstepConn) Closed() {
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	c.closeLocked()
}

// closeLocked waits until the server has dropped the connection, so that the
// next step no longer counts it as a subscriber.
func (c *lockstepConn) closeLocked() {
	c.server.conns = slices.DeleteFunc(c.server.conns, func(o *lockstepConn) bool { return o == c })
	c.client.End(io.EOF)
	// The connection may already be closed.
	_ = c.socket.SetDeadline(time.Now().Add(HangTimeout))
	_, _ = io.WriteString(c.socket, "QUIT\r\n")
	_, _ = io.Copy(io.Discard, c.in)
	_ = c.socket.Close()
}
