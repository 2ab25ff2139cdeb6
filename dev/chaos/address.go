package main

import (
	"io"
	"net"
	"sync"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An address forwards clients to a server, like a DNS name or a virtual IP. When it
// moves, new connections reach the new server and existing ones stay with the old.
type address struct {
	listener net.Listener
	running  sync.WaitGroup // the accept and forward goroutines

	mu      sync.Mutex // guards the fields below
	server  string     // where new connections go
	conns   map[net.Conn]struct{}
	stopped bool
}

// newAddress returns an address that points to server.
func newAddress(t *testbed, server *redistest.Server) *address {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	t.must(err)
	a := &address{listener: l, server: server.Addr, conns: make(map[net.Conn]struct{})}
	a.running.Go(a.accept)
	t.Cleanup(a.stop)
	return a
}

// String returns the host:port that clients dial.
func (a *address) String() string { return a.listener.Addr().String() }

// move points the address to server.
func (a *address) move(server *redistest.Server) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.server = server.Addr
}

// stop closes all connections and waits for the goroutines to exit.
func (a *address) stop() {
	_ = a.listener.Close() // fails if stop was called before
	a.mu.Lock()
	a.stopped = true
	for c := range a.conns {
		_ = c.Close()
	}
	a.mu.Unlock()
	a.running.Wait()
}

// accept serves connections until stop.
func (a *address) accept() {
	for {
		client, err := a.listener.Accept()
		if err != nil {
			return // stopped
		}
		a.running.Go(func() { a.forward(client) })
	}
}

// forward proxies a client to the server until either side closes.
func (a *address) forward(client net.Conn) {
	a.mu.Lock()
	to := a.server
	a.mu.Unlock()
	server, err := net.Dial("tcp", to)
	if err != nil {
		_ = client.Close() // the closest a listener can get to refusing
		return
	}
	if !a.track(client, server) {
		return
	}
	defer a.untrack(client, server)
	a.running.Go(func() { pipe(server, client) })
	pipe(client, server)
}

// pipe copies between two connections until one is closed, then closes both.
func pipe(to, from net.Conn) {
	_, _ = io.Copy(to, from) // fails when one of them is closed
	_ = to.Close()
	_ = from.Close()
}

// track registers connections for stop to close. If stop was already called, it
// closes them and returns false.
func (a *address) track(conns ...net.Conn) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range conns {
		if a.stopped {
			_ = c.Close()
			continue
		}
		a.conns[c] = struct{}{}
	}
	return !a.stopped
}

// untrack forgets closed connections.
func (a *address) untrack(conns ...net.Conn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range conns {
		delete(a.conns, c)
	}
}
