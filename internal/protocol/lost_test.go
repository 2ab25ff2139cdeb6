package protocol_test

import (
	"errors"
	"testing"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// go-redis sends a request again if its reply is lost. So does Release: then
// "not held" counts as success.
func TestLostReplies(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Link)
		l := newLock(t, line.Client(s))
		warm(t, l)

		line.BreakFirst(2, redistest.Disconnected)
		first := acquire(t, l, "a")
		line.BreakFirst(2, redistest.Disconnected)
		if _, err := l.Renew(t.Context(), protocol.Renewal{ID: "a", Token: first, TTL: ttl}); err != nil {
			t.Errorf("renew: %v", err)
		}
		line.BreakFirst(2, redistest.Disconnected)
		if err := release(t, l, "a"); err != nil {
			t.Errorf("release: %v", err)
		}
		if s.Get(key) != "" {
			t.Errorf("the lock holds %q", s.Get(key))
		}

		line.BreakFirst(100, redistest.Disconnected)
		if err := l.NewRelease("a", 0).Try(t.Context()); err == nil ||
			errors.Is(err, protocol.ErrNotHeld) {
			t.Errorf("release without any reply: %v, want an error that is not ErrNotHeld", err)
		}
	})
}

// A release is sent again after another ID has acquired the lock. It leaves the
// newer lease alone.
func TestLostReplyOfReleaseAndASuccessor(t *testing.T) {
	for _, lost := range []redistest.Fault{redistest.Disconnected, redistest.ProxyError} {
		redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
			line := new(redistest.Link)
			l, other := newLock(t, line.Client(s)), newLock(t, s.Client())
			warm(t, l)
			acquire(t, l, "a")
			requests := 0
			line.Break(func(n int) redistest.Fault {
				requests = n
				switch n {
				case 1:
					return lost
				case 2: // the first request was carried out
					acquire(t, other, "b")
				}
				return redistest.None
			})
			if err := release(t, l, "a"); err != nil || requests != 2 {
				t.Errorf("release: %v after %d requests", err, requests)
			}
			if s.Get(key) != "b" {
				t.Errorf("the lock holds %q, want the successor's ID", s.Get(key))
			}
		})
	}
}
