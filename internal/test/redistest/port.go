package redistest

import (
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
)

// ports holds the ports that FreePort has already returned or found in use.
var ports sync.Map

// FreePort returns an unused loopback TCP port. It avoids the ephemeral range
// (from 32768 on Linux, 49152 elsewhere), where a restarting server could lose
// its port. It never returns a port twice, because concurrent tests would then
// share a server. tb holds the UDP port of the same number until it ends, which
// keeps other test processes away even while the server is down.
func FreePort(tb TB) int {
	tb.Helper()
	return freePort(tb, 0)
}

// busOffset is the distance from a cluster node's port to its cluster bus port.
const busOffset = 10000

// freePort is like FreePort, but also reserves port+offset.
func freePort(tb TB, offset int) int {
	tb.Helper()
	const first, last, attempts = 10000, 32767, 100
	for range attempts {
		port := first + rand.IntN(last-offset-first+1)
		if reserve(tb, port) && (offset == 0 || reserve(tb, port+offset)) {
			return port
		}
	}
	tb.Fatalf("no free port in %d attempts between %d and %d", attempts, first, last)
	return 0
}

// reserve reports whether port is free, and reserves it against other tests.
func reserve(tb TB, port int) bool {
	if _, given := ports.LoadOrStore(port, true); given {
		return false
	}
	addr := "127.0.0.1:" + strconv.Itoa(port)
	mark, err := net.ListenPacket("udp", addr)
	if err != nil {
		return false
	}
	tb.Cleanup(func() { _ = mark.Close() })
	// Dial rather than listen: a child process that is being forked would
	// inherit the listener and keep the port busy.
	conn, err := net.Dial("tcp", addr)
	if err == nil {
		_ = conn.Close()
	}
	return err != nil
}
