package protocol_test

import (
	"errors"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Operations retry after a lost reply. A retried release treats "not held" as success.
func TestLostReplies(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		l := newLock(t, link.Client(s))
		warm(t, l)

		link.FailNext(2, redistest.Disconnected)
		first := acquire(t, l, "a")
		link.FailNext(2, redistest.Disconnected)
		_, err := l.Renew(t.Context(), protocol.Renewal{ID: "a", Token: first, TTL: ttl})
		if err != nil {
			t.Errorf("renew: %v", err)
		}
		link.FailNext(2, redistest.Disconnected)
		if err := release(t, l, "a"); err != nil {
			t.Errorf("release: %v", err)
		}
		if s.Get(key) != "" {
			t.Errorf("the lock holds %q", s.Get(key))
		}

		link.FailNext(100, redistest.Disconnected)
		if err := l.NewRelease("a").Try(t.Context()); err == nil ||
			errors.Is(err, protocol.ErrNotHeld) {
			t.Errorf("release without any reply: %v, want an error that is not ErrNotHeld", err)
		}
	})
}

// A release that is retried after another ID acquired the lock leaves that lease alone.
func TestRetriedReleaseSparesSuccessor(t *testing.T) {
	for _, lost := range []redistest.Fault{redistest.Disconnected, redistest.ProxyError} {
		redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
			link := new(redistest.Link)
			l, other := newLock(t, link.Client(s)), newLock(t, s.Client())
			warm(t, l)
			acquire(t, l, "a")
			requests := 0
			link.InjectFaults(func(n int) redistest.Fault {
				requests = n
				switch n {
				case 1:
					return lost
				case 2: // the first request has run
					acquire(t, other, "b")
				}
				return redistest.NoFault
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

// A vote return that is sent twice must not report success if the ID has kept its grant.
func TestResentVoteReturnMayLeaveTheGrant(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		token := acquire(t, newLock(t, s.Client()), "a")
		client.AddHook(redistest.DelayLockReplies(1200 * time.Millisecond))
		voter, err := protocol.NewVoter(direct(redistest.Wrapper{UniversalClient: client}), key)
		if err != nil {
			t.Fatal(err)
		}
		older := protocol.VoteReturn{ID: "a", UpTo: token - 1}
		if floor, err := voter.ReturnVote(t.Context(), older); floor == 0 && err == nil {
			t.Error("the vote counts as returned")
		}
		if s.Get(key) != "a" {
			t.Errorf("the lock holds %q, want the ID", s.Get(key))
		}
		time.Sleep(time.Minute) // for the copies
	})
}
