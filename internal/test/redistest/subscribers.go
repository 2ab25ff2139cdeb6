package redistest

import (
	"bytes"
	"context"
	"net"
	"sync"
)

// BreakSubscriptions closes the connections on which clients have subscribed.
func (s *Server) BreakSubscriptions() {
	s.tb.Helper()
	if s.subscribers == nil {
		s.Do("CLIENT", "KILL", "TYPE", "pubsub")
		return
	}
	s.subscribers.breakAll()
}

// subscribers are the connections to a server in memory on which clients have
// subscribed.
type subscribers struct {
	mu    sync.Mutex
	conns []net.Conn // guarded by mu
}

func (s *subscribers) breakAll() {
	s.mu.Lock()
	conns := s.conns
	s.conns = nil
	s.mu.Unlock()
	for _, c := range conns {
		_ = c.Close() // the client may have closed it
	}
}

// watch returns a dial whose connections join s when their client subscribes.
func (s *subscribers) watch(
	dial func(ctx context.Context, network, addr string) (net.Conn, error),
) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		return &watchedConn{conn, s}, err
	}
}

type watchedConn struct {
	net.Conn
	subscribers *subscribers
}

func (c *watchedConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("\r\nsubscribe\r\n")) {
		c.subscribers.mu.Lock()
		c.subscribers.conns = append(c.subscribers.conns, c.Conn)
		c.subscribers.mu.Unlock()
	}
	return c.Conn.Write(p)
}
