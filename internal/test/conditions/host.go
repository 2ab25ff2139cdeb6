package conditions

import (
	"context"
	"fmt"
	"net"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A host is a server and the way to it.
type host struct {
	server *redistest.Server
	link   *redistest.Link
	dial   redistest.DialFunc

	setScriptTime func(time.Duration)
}

// startHost returns a host with the distance and the speed that l asks for.
func startHost(t *testing.T, l Load) (h host) {
	if redistest.InVirtualTime() {
		s := redistest.StartInBubble(t)
		h = host{server: s, link: s.Link, dial: s.Dial, setScriptTime: s.Link.SetScriptTime}
	} else {
		h = startRealHost(t)
	}
	t.Cleanup(h.link.Down)
	h.link.SetDialRoundTrips(2)
	h.link.SetReplicas(l.Replicas)
	h.setScriptTime(l.ScriptTime)
	if redistest.InVirtualTime() || l.RoundTrip > time.Millisecond {
		h.link.SetDelay(l.RoundTrip / 2)
	}
	return h
}

func startRealHost(t *testing.T) host {
	s := redistest.Start(t, "--enable-debug-command", "local")
	scriptTime := new(atomic.Int64)
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := s.Dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return slowedConn{Conn: conn, scriptTime: scriptTime}, nil
	}
	link := new(redistest.Link)
	set := func(d time.Duration) { scriptTime.Store(int64(d)) }
	return host{server: s, link: link, dial: link.Dialer(dial), setScriptTime: set}
}

// A slowedConn has a real server sleep before each script, without a reply.
type slowedConn struct {
	net.Conn
	scriptTime *atomic.Int64
}

var scriptStart = regexp.MustCompile(`\*\d+\r\n\$\d\r\neval(sha)?\r\n`)

func (c slowedConn) Write(p []byte) (int, error) {
	d := time.Duration(c.scriptTime.Load())
	if d <= usualScriptTime {
		return c.Conn.Write(p)
	}
	slowed := fmt.Appendf(nil, "CLIENT REPLY SKIP\r\nDEBUG SLEEP %f\r\n$0", d.Seconds())
	_, err := c.Conn.Write(scriptStart.ReplaceAll(p, slowed))
	return len(p), err
}
