package quorum

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/wait"
)

// newWaiter returns a waiter that all servers have refused in round 2, and what it is told.
func (s *stage) newWaiter() (x *ID, told chan wait.Signal) {
	told = make(chan wait.Signal, 9)
	x = s.quorum.mailbox.Register("a", func(s wait.Signal) { told <- s })
	s.take(0, 1, 2)
	s.ask("a", 2, false)
	synctest.Wait()
	return x, told
}

func TestHandOffsOfAMajority(t *testing.T) {
	grant := func(round, token int64) wait.Signal { return wait.Signal{Round: round, Token: token} }
	const back = 0 // the round of a grant that goes back
	type told struct {
		server int
		signal wait.Signal
	}
	for name, c := range map[string]struct {
		told    []told
		accepts bool
	}{
		"of one token":          {[]told{{0, grant(2, 9)}, {2, grant(2, 9)}, {1, grant(2, 9)}}, true},
		"of two tokens":         {[]told{{0, grant(2, 8)}, {2, grant(2, 9)}}, false},
		"of the later token":    {[]told{{0, grant(2, 8)}, {2, grant(2, 9)}, {0, grant(2, 9)}}, true},
		"by one server twice":   {[]told{{0, grant(2, 9)}, {0, grant(2, 9)}}, false},
		"of an earlier request": {[]told{{0, grant(1, 9)}, {2, grant(1, 9)}}, false},
		"of which one goes back": {
			[]told{{2, grant(back, 0)}, {0, grant(2, 9)}, {2, grant(2, 9)}}, false,
		},
		"of which one went back": {
			[]told{{2, grant(2, 9)}, {2, grant(back, 0)}, {0, grant(2, 9)}}, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			onStage(t, func(t *testing.T, s *stage) {
				x, told := s.newWaiter()
				for _, each := range c.told {
					if p := x.posts[each.server]; each.signal.Round != back {
						p.hear(each.signal)
					} else {
						p.happens(func() { p.undo = x.ballot.concession(protocol.Vote{}) })
					}
				}
				grants := 0
				for len(told) > 0 {
					if <-told != (wait.Signal{}) { // else it is to ask anew
						grants++
					}
				}
				if (x.want == holds) != c.accepts || (grants == 1) != c.accepts {
					t.Errorf("the waiter wants %d, and is told of %d grants", x.want, grants)
				}
			})
		})
	}
}

// What servers say after they have handed the lock off wakes nobody.
func TestWakesAfterAHandOff(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		x, told := s.newWaiter()
		grant := wait.Signal{Round: 2, Token: 9}
		for _, p := range x.posts {
			p.hear(grant)
		}
		s.expect(time.Second, "ballot", "other") // and no refill
		if s := <-told; s != grant || len(told) > 0 {
			t.Errorf("the waiter is told %+v, and %d signals more", s, len(told))
		}
	})
}
