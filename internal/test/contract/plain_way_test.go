package contract_test

import (
	"context"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A way is that of some clients to their server. It can be closed, as if the server
// was away or frozen. The zero value is open.
type way struct {
	mu     sync.Mutex // guards the rest, and what the conns hold back
	closed closure
	conns  []*wayConn
}

type closure int

const (
	refuses closure = iota + 1 // the server is away: nothing listens
	hangs                      // the server is frozen: it reads what was sent when it goes on
)

// client returns a new client of s that goes this way.
func (w *way) client(s *redistest.Server) *redis.Client {
	return s.Client(func(o *redis.Options) {
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			w.mu.Lock()
			defer w.mu.Unlock()
			if w.closed == refuses {
				return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
			}
			conn, err := s.Dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			c := &wayConn{Conn: conn, way: w}
			w.conns = append(w.conns, c)
			return c, nil
		}
	})
}

// close closes the way until open is called.
func (w *way) close(by closure) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = by
	if by == refuses {
		for _, c := range w.conns {
			_ = c.Conn.Close() // the client may have closed it
		}
	}
}

// open lets the server have what was sent meanwhile.
func (w *way) open() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = 0
	for _, c := range w.conns {
		_, _ = c.Conn.Write(c.held) // nothing is held of a connection that is closed
		c.held = nil
		if c.left {
			_ = c.Conn.Close()
		}
	}
}

type wayConn struct {
	net.Conn
	way  *way
	held []byte // was sent while the way was closed
	left bool   // the client has closed it
}

func (c *wayConn) Write(p []byte) (int, error) {
	c.way.mu.Lock()
	defer c.way.mu.Unlock()
	if c.way.closed == hangs {
		c.held = append(c.held, p...)
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c *wayConn) Close() error {
	c.way.mu.Lock()
	defer c.way.mu.Unlock()
	if c.way.closed != hangs {
		return c.Conn.Close()
	}
	c.left = true
	return c.SetDeadline(time.Now()) // ends a read that waits
}
