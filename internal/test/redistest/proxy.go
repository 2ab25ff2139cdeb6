package redistest

import (
	"bufio"
	"context"
	"io"
	"net"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/bubble"
)

// A Proxy shards like twemproxy: it sends each script to the server of its first key,
// whatever its other keys are. It rejects all other commands, including SUBSCRIBE.
// It works in a bubble.
type Proxy struct {
	Shards []DialFunc
	Route  func(key string) (shard int)
}

// Client returns a client that is configured like those of s, but connects to the proxy.
func (p *Proxy) Client(s *Server) *redis.Client {
	return s.Client(func(o *redis.Options) { o.Dialer = p.dial })
}

func (p *Proxy) dial(context.Context, string, string) (net.Conn, error) {
	c := &proxyConn{proxy: p, servers: make(map[int]*shardConn)}
	c.changed.L = &c.mu
	c.Conn = bubble.NewConn(c)
	go c.serve()
	return c.Conn, nil
}

// A proxyConn is a client's connection to a Proxy.
type proxyConn struct {
	*bubble.Conn // the client's end
	proxy        *Proxy
	servers      map[int]*shardConn // by shard; owned by serve

	mu       sync.Mutex // guards the fields below
	changed  sync.Cond
	splitter splitter
	queue    []command
	closed   bool
}

type shardConn struct {
	net.Conn
	replies *bufio.Reader
}

// Carry implements bubble.Carrier.
func (c *proxyConn) Carry(p []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = append(c.queue, c.splitter.split(p)...)
	c.changed.Signal()
}

// Closed implements bubble.Carrier.
func (c *proxyConn) Closed() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.changed.Signal()
}

// next waits for a command. ok is false once the client has closed the connection.
func (c *proxyConn) next() (cmd command, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.queue) == 0 && !c.closed {
		c.changed.Wait()
	}
	if ok = len(c.queue) > 0; ok {
		cmd, c.queue = c.queue[0], c.queue[1:]
	}
	return cmd, ok
}

func (c *proxyConn) serve() {
	for cmd, ok := c.next(); ok; cmd, ok = c.next() {
		if !strings.HasPrefix(cmd.name, "eval") || string(cmd.args[1]) == "0" {
			c.Deliver([]byte("-ERR unsupported command\r\n"))
			continue
		}
		shard := c.proxy.Route(string(cmd.args[2]))
		reply, err := c.forward(shard, cmd)
		if err != nil {
			c.hangUp(shard)
			reply = []byte("-ERR Connection refused\r\n")
		}
		c.Deliver(reply)
	}
	for shard := range c.servers {
		c.hangUp(shard)
	}
	c.End(io.EOF)
}

func (c *proxyConn) forward(shard int, cmd command) (reply []byte, err error) {
	if c.servers[shard] == nil {
		conn, err := c.proxy.Shards[shard](context.Background(), "tcp", "")
		if err != nil {
			return nil, err
		}
		c.servers[shard] = &shardConn{conn, bufio.NewReader(conn)}
	}
	if _, err := c.servers[shard].Write(cmd.raw); err != nil {
		return nil, err
	}
	return appendValue(nil, c.servers[shard].replies)
}

func (c *proxyConn) hangUp(shard int) {
	if conn := c.servers[shard]; conn != nil {
		_ = conn.Close()
		delete(c.servers, shard)
	}
}
