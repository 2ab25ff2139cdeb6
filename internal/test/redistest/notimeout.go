package redistest

import (
	"context"
	"net"
	"time"
)

// DialWithoutTimeouts connects to a real server and replaces every connection
// deadline with HangTimeout. A bubble's clock stops during a socket read, so in
// a bubble this disables all timeouts in the code under test. That code must
// not subscribe, or the clock never advances.
func DialWithoutTimeouts(_ context.Context, network, addr string) (net.Conn, error) {
	conn, err := net.Dial(network, addr)
	if err != nil {
		return nil, err
	}
	return noTimeoutConn{conn}, nil
}

type noTimeoutConn struct{ net.Conn }

func (c noTimeoutConn) SetDeadline(time.Time) error {
	return c.Conn.SetDeadline(time.Now().Add(HangTimeout))
}

func (c noTimeoutConn) SetReadDeadline(t time.Time) error  { return c.SetDeadline(t) }
func (c noTimeoutConn) SetWriteDeadline(t time.Time) error { return c.SetDeadline(t) }
