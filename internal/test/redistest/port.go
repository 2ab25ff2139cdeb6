package redistest

import (
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
)

// ports has the ports that FreePort has returned, or found taken.
var ports sync.Map

// FreePort returns a TCP port that nobody listens on, on loopback. It is none
// of those that systems give to outgoing connections (Linux from 32768, others
// from 49152), for which a server that starts anew might lose its port. It
// returns each port once: two tests at a time would take the server that has
// the port for the server of both. Tests of other processes leave the port alone
// until tb ends, also while its server is down: tb holds the UDP port of that number.
func FreePort(tb TB) int {
	tb.Helper()
	return freePort(tb, 0)
}

// busOffset is how far above its own port a node of a cluster listens for other nodes.
const busOffset = 10000

// freePort is FreePort, and also reserves the port that is offset above.
func freePort(tb TB, offset int) int {
	tb.Helper()
	const first, last, tries = 10000, 32767, 100
	for range tries {
		port := first + rand.IntN(last-offset-first+1)
		if reserve(tb, port) && (offset == 0 || reserve(tb, port+offset)) {
			return port
		}
	}
	tb.Fatalf("no free port in %d attempts between %d and %d", tries, first, last)
	return 0
}

// reserve reports whether port is free, and keeps other tests from taking it.
func reserve(tb TB, port int) bool {
	if _, given := ports.LoadOrStore(port, true); given {
		return false
	}
	addr := "127.0.0.1:" + strconv.Itoa(port)
	mark, err := net.ListenPacket("udp", addr)
	if err != nil {
		return false
	}
	tb.Cleanup(func() { _ = mark.Close() }) // nothing was written
	// Listening instead would hold the port for as long as a process that
	// is just being started has a copy of the listener.
	conn, err := net.Dial("tcp", addr)
	if err == nil {
		_ = conn.Close()
	}
	return err != nil
}
