package redistest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"time"
)

// delayVariable names a duration. If it is set, the clients of a server with a
// port hold up 1 in 10 reads and writes, for up to that long. A test that counts
// on an order of events, and does not wait for it, then fails within a few runs.
const delayVariable = "WARLOCK_DELAY"

func delays() bool { return os.Getenv(delayVariable) != "" }

// dialPort connects to a server that has a port.
func dialPort(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	tcp, ok := conn.(*net.TCPConn)
	if !ok || !delays() {
		return conn, err
	}
	most, err := time.ParseDuration(os.Getenv(delayVariable))
	if err != nil || most <= 0 {
		panic(fmt.Sprintf("%s is %q: set it to a duration such as 10ms", delayVariable, os.Getenv(delayVariable)))
	}
	return delayedConn{tcp, most}, nil
}

type delayedConn struct {
	*net.TCPConn // not net.Conn: go-redis checks the socket of an idle connection
	most         time.Duration
}

func (c delayedConn) Write(p []byte) (int, error) {
	c.delay()
	return c.TCPConn.Write(p)
}

func (c delayedConn) Read(p []byte) (int, error) {
	defer c.delay()
	return c.TCPConn.Read(p)
}

func (c delayedConn) delay() {
	if rand.N(10) == 0 {
		time.Sleep(rand.N(c.most))
	}
}
