// Package bubble provides a Redis server for use in a testing/synctest bubble.
//
// Time in a bubble advances only when all goroutines are blocked, and a read
// from a real socket does not count. So the server and its connections are in
// memory, and keys expire by the bubble's clock.
//
// go-redis pools timers in a package variable, and uses one when a client waits
// for a pooled connection. Using a timer from another bubble is a fatal error,
// so a process that may exhaust a connection pool can have only one bubble.
package bubble

import (
	"context"
	"io"
	"net"
	"syscall"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
)

// Addr is the address of every server. It is an IP address because a DNS lookup
// is fatal in a bubble.
const Addr = "127.0.0.1:6379"

// A Redis is an in-memory server. It belongs to the bubble that started it.
type Redis struct{ Mini *miniredis.Miniredis }

// Start starts a server. The caller must close it, after closing all clients.
func Start() *Redis {
	mini := miniredis.NewMiniRedis()
	conn, err := mini.Dial() // starts it without a listener
	if err != nil {
		panic(err) // Dial fails only if a command is registered twice
	}
	_ = conn.Close()
	mini.ClockTTL(true)
	return &Redis{mini}
}

// Close closes all connections and stops the server.
func (r *Redis) Close() { r.Mini.Close() }

// Serve starts serving c, the server's end of a connection.
func (r *Redis) Serve(c *Conn) {
	if !r.add(c) {
		_ = c.Close()
	}
}

// add gives c to the server, unless that is closed. It holds the mutex throughout, because Close
// would wait forever for a connection that was added after it had closed the others.
func (r *Redis) add(c *Conn) bool {
	r.Mini.Lock()
	defer r.Mini.Unlock()
	server := r.Mini.Server()
	if server != nil {
		server.ServeConn(c)
	}
	return server != nil
}

// server returns the underlying server, or nil after Close.
func (r *Redis) server() *server.Server {
	r.Mini.Lock()
	defer r.Mini.Unlock()
	return r.Mini.Server()
}

// Dial opens a connection with no latency.
func (r *Redis) Dial(_ context.Context, network, _ string) (net.Conn, error) {
	if r.server() == nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}
	client, server := new(wire), new(wire)
	client.conn, server.conn = NewConn(server), NewConn(client)
	r.Serve(server.conn)
	return client.conn, nil
}

// A wire is a Carrier that delivers to conn immediately.
type wire struct{ conn *Conn }

func (w *wire) Carry(p []byte) { w.conn.Deliver(p) }
func (w *wire) Closed()        { w.conn.End(io.EOF) }
