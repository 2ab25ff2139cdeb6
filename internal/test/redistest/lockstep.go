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

// A lockstep is a real server that runs in the virtual time of a bubble.
//
// A bubble's time stands still while a goroutine reads from a socket. So each
// request is a step: set the server's clock to the bubble's, send the request, and
// read its replies and all the messages it published. No goroutine reads from the
// server in between, so the bubble's time can pass. However slow the machine is, a
// request takes no virtual time.
//
// Commands that block in the server, such as BLPOP or CLIENT PAUSE, cannot work. A
// Line answers WAIT.
type lockstep struct {
	mu      sync.Mutex // held for a step; guards the following
	process *process   // nil: killed
	offset  time.Duration
	links   []*link
}

// A link is a connection to a lockstep.
type link struct {
	server *lockstep
	client *bubble.Conn
	socket net.Conn
	in     *bufio.Reader

	splitter splitter
	listens  bool // the server may send without being asked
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
	l := &link{server: s, socket: socket, in: bufio.NewReader(socket)}
	l.client = bubble.NewConn(l)
	s.links = append(s.links, l)
	return l.client, nil
}

// Close closes all connections, and gives the process up.
func (s *lockstep) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.links) > 0 {
		s.links[0].closeLocked()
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

// Carry implements bubble.Carrier. It takes one step.
func (l *link) Carry(p []byte) {
	s := l.server
	s.mu.Lock()
	defer s.mu.Unlock()
	commands := l.splitter.split(p)
	if len(commands) == 0 || !slices.Contains(s.links, l) {
		return
	}
	var request []byte
	mayDisconnect := false // other clients
	for _, c := range commands {
		request = append(request, c.raw...)
		l.listens = l.listens || strings.HasSuffix(c.name, "subscribe") || c.name == "monitor"
		if administers(c) {
			s.process.changed, mayDisconnect = true, true
		}
	}
	s.process.StopClock(time.Now().Add(s.offset))
	l.send(request)
	l.receiveLocked(len(commands))

	others := slices.DeleteFunc(slices.Clone(s.links), func(other *link) bool {
		return other == l || !other.listens && !mayDisconnect
	})
	for _, other := range others {
		other.send(nil)
	}
	for _, other := range others {
		other.receiveLocked(0)
	}
}

// administers reports whether c may change more than a server's data and scripts.
func administers(c command) bool {
	switch c.name {
	case "acl", "config", "debug", "replicaof", "shutdown", "cluster", "function":
		return true
	case "client":
		return len(c.args) > 0 && strings.EqualFold(string(c.args[0]), "kill")
	}
	return false
}

// send sends request, and a marker behind it.
func (l *link) send(request []byte) {
	_ = l.socket.SetDeadline(time.Now().Add(HangTimeout))           // a socket counts real time
	_, _ = l.socket.Write(append(request, stepMarker.request()...)) // the next read fails too
}

// receiveLocked passes on all that the server sends before the marker, which
// follows that many commands.
func (l *link) receiveLocked(commands int) {
	var replies []byte
	for ; ; commands-- {
		more, err := appendValue(replies, l.in)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			panic("redistest: the server does not reply; a command that blocks cannot run in a bubble")
		}
		// Valkey 9 asks for the password before it looks a command up.
		last := more[len(replies):]
		refused := commands <= 0 && bytes.HasPrefix(last, []byte("-NOAUTH"))
		if err != nil || refused || stepMarker.isReply(last) {
			l.client.Deliver(replies)
			if err != nil {
				l.closeLocked()
			}
			return
		}
		replies = more
	}
}

// Closed implements bubble.Carrier.
func (l *link) Closed() {
	l.server.mu.Lock()
	defer l.server.mu.Unlock()
	l.closeLocked()
}

// closeLocked returns when the server has dropped the connection, so that the next
// step no longer counts it as a subscriber.
func (l *link) closeLocked() {
	l.server.links = slices.DeleteFunc(l.server.links, func(other *link) bool { return other == l })
	l.client.End(io.EOF)
	// The connection may be closed already.
	_ = l.socket.SetDeadline(time.Now().Add(HangTimeout))
	_, _ = io.WriteString(l.socket, "QUIT\r\n")
	_, _ = io.Copy(io.Discard, l.in)
	_ = l.socket.Close()
}
