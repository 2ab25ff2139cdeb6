package redistest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/bubble"
)

// InBubble runs test in a bubble of testing/synctest. The server is a miniredis
// in memory, and its keys expire by the bubble's time. The server cannot be
// restarted. A test that lets callers wait for a connection of a pool cannot run
// in a bubble: see package bubble.
//
// The test fails if a goroutine of the library is left a minute after it.
func InBubble(t *testing.T, test func(t *testing.T, s *Server)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // the clients are closed
		test(t, StartInBubble(t))
	})
}

// StartInBubble starts one more server for a test of InBubble.
func StartInBubble(t *testing.T) *Server {
	r := bubble.Start()
	t.Cleanup(r.Close)
	s := &Server{Addr: bubble.Addr, Mini: r.Mini, tb: t, subscribers: new(subscribers)}
	s.dial = s.subscribers.watch(r.Dial)
	s.Admin = s.Client()
	return s
}

// Settle waits until all other goroutines of the bubble wait, so that no request
// is under way. It does nothing for a server that is in no bubble.
func (s *Server) Settle() {
	if s.Addr == bubble.Addr {
		synctest.Wait()
	}
}
