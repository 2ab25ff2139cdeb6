package redistest

import (
	"context"
	"net"
	"time"
)

// DialWithoutTimeouts connects to a real server and replaces every deadline of the connection
// with Patience. A bubble's time stands still while a goroutine reads from a socket, so in
// a bubble this disables all timeouts of the code under test. That code must not subscribe,
// or the time never advances.
func DialWithoutTimeouts(_ context.Context, network, addr string) (net.Conn, error) {
	conn, err := net.Dial(network, addr)
	if err != nil {
		return nil, err
	}
	return patientConn{conn}, nil
}

type patientConn struct{ net.Conn }

func (c patientConn) SetDeadline(time.Time) error {
	return c.Conn.SetDeadline(time.Now().Add(HangTimeout))
}

func (c patientConn) SetReadDeadline(t time.Time) error  { return c.SetDeadline(t) }
func (c patientConn) SetWriteDeadline(t time.Time) error { return c.SetDeadline(t) }
