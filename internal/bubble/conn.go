package bubble

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// A Conn is one end of an in-memory connection. Writes go to its Carrier, which
// may deliver them to the other end, delay, alter or drop them. Unlike a
// net.Pipe, it never blocks a write. It is safe for concurrent use.
type Conn struct {
	carrier Carrier

	mu       sync.Mutex // guards the fields below
	changed  sync.Cond  // signaled when a blocked Read should recheck
	buf      []byte     // delivered but not yet read
	endErr   error      // returned once buf is drained; nil while more may arrive
	closed   bool       // Close was called
	deadline time.Time  // read deadline, or zero if none
	timer    *time.Timer
}

// A Carrier transports what is written to a Conn. Its methods must not block.
type Carrier interface {
	// Carry is called for each write. It may keep p.
	Carry(p []byte)
	// Closed is called when the Conn is closed.
	Closed()
}

// NewConn returns a Conn that passes its writes to c.
func NewConn(c Carrier) *Conn {
	conn := &Conn{carrier: c}
	conn.changed.L = &conn.mu
	return conn
}

// Deliver makes p available to Read. It does nothing after Close or End.
func (c *Conn) Deliver(p []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.endErr == nil && !c.closed {
		c.buf = append(c.buf, p...)
		c.changed.Broadcast()
	}
}

// End makes writes fail at once, and reads return err after the data already
// delivered. Pass io.EOF if the other end was closed.
func (c *Conn) End(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.endErr == nil {
		c.endErr = err
		c.changed.Broadcast()
	}
}

// Read blocks until data arrives, the connection ends or the deadline passes.
func (c *Conn) Read(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, net.ErrClosed
		case !c.deadline.IsZero() && !time.Now().Before(c.deadline):
			return 0, os.ErrDeadlineExceeded
		case len(c.buf) > 0:
			n := copy(p, c.buf)
			c.buf = c.buf[n:]
			return n, nil
		case c.endErr != nil:
			return 0, c.endErr
		}
		c.armLocked()
		c.changed.Wait()
	}
}

// armLocked sets the timer that wakes a blocked Read at the deadline.
func (c *Conn) armLocked() {
	switch {
	case c.deadline.IsZero():
		if c.timer != nil {
			c.timer.Stop()
		}
	case c.timer == nil:
		c.timer = time.AfterFunc(time.Until(c.deadline), c.wake)
	default:
		c.timer.Reset(time.Until(c.deadline))
	}
}

func (c *Conn) wake() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.changed.Broadcast()
}

// Write passes p to the carrier.
func (c *Conn) Write(p []byte) (int, error) {
	c.mu.Lock()
	end, closed := c.endErr, c.closed
	c.mu.Unlock()
	switch {
	case closed:
		return 0, net.ErrClosed
	case errors.Is(end, io.EOF):
		return 0, io.ErrClosedPipe
	case end != nil:
		return 0, end
	}
	c.carrier.Carry(append([]byte(nil), p...))
	return len(p), nil
}

// Close makes reads and writes fail with net.ErrClosed.
func (c *Conn) Close() error {
	c.mu.Lock()
	closed := c.closed
	c.closed = true
	if c.timer != nil {
		c.timer.Stop()
	}
	c.changed.Broadcast()
	c.mu.Unlock()
	if closed {
		return net.ErrClosed
	}
	c.carrier.Closed()
	return nil
}

// SetReadDeadline sets the deadline for future and blocked reads.
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return net.ErrClosed
	}
	c.deadline = t
	c.changed.Broadcast()
	return nil
}

// SetWriteDeadline does nothing, because writes never block.
func (c *Conn) SetWriteDeadline(time.Time) error { return nil }

// SetDeadline is the same as SetReadDeadline.
func (c *Conn) SetDeadline(t time.Time) error { return c.SetReadDeadline(t) }

// LocalAddr returns Addr.
func (c *Conn) LocalAddr() net.Addr { return address{} }

// RemoteAddr returns Addr.
func (c *Conn) RemoteAddr() net.Addr { return address{} }

type address struct{}

func (address) Network() string { return "memory" }
func (address) String() string  { return Addr }
