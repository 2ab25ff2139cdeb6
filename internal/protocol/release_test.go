package protocol_test

import (
	"errors"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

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

// A script may be denied a command after it has freed the lock. A retry that finds the lock free
// reports the lease as lost only if the denied command comes before the script's first write.
func TestRetryOfADeniedRelease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for command, want := range map[string]error{
			"get": protocol.ErrNotHeld, "time": protocol.ErrNotHeld, "zrange": nil,
		} {
			release := newLock(t, s.Client()).NewRelease(id(0, 0))
			s.Link.SetError(
				"ERR ACL failure in script: no permissions to run the '" + command + "' command")
			if err := release.Try(t.Context()); err == nil {
				t.Fatal("the denied release succeeded")
			}
			s.Link.SetError("")
			if err := release.Try(t.Context()); !errors.Is(err, want) {
				t.Errorf("the retry after a denied %s: %v, want %v", command, err, want)
			}
		}
	})
}
