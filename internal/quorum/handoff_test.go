package quorum

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
)

// newWaiter returns a waiter that all servers have refused in round 2, and what it is told.
func (s *stage) newWaiter() (x *ID, told chan notify.Signal) {
	told = make(chan notify.Signal, 9)
	x = s.quorum.mailbox.Register("a", notify.ListenerFunc(func(s notify.Signal) { told <- s }))
	s.take(0, 1, 2)
	s.ask("a", 2, false)
	synctest.Wait()
	return x, told
}

func TestHandOffsOfAMajority(t *testing.T) {
	grant := func(round, token int64) notify.Signal { return notify.Signal{Round: round, Token: token} }
	const back = 0 // the round of a grant that goes back
	type told struct {
		server int
		signal notify.Signal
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
						p.OnSignal("a", each.signal)
					} else {
						undo := x.ballot.concession(protocol.Vote{})
						p.happens(func() { p.undo, p.due = undo, time.Time{} })
					}
				}
				grants := 0
				for len(told) > 0 {
					if <-told != (notify.Signal{}) { // else it is to ask anew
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
		grant := notify.Signal{Round: 2, Token: 9}
		for _, p := range x.posts {
			p.OnSignal("a", grant)
		}
		s.expect(time.Second, "ballot", "other") // and no refill
		if s := <-told; s != grant || len(told) > 0 {
			t.Errorf("the waiter is told %+v, and %d signals more", s, len(told))
		}
	})
}

// A concession that was not answered may still run. It would remove a lease that
// has its token, so later hand-offs of that token only wake the waiter.
func TestPromiseAReturnedHandOffIsNoLease(t *testing.T) {
	for name, fault := range map[string]func() error{"in flight": delay(time.Second), "lost": breaks} {
		t.Run(name, func(t *testing.T) {
			onStage(t, func(t *testing.T, s *stage) {
				x, told := s.newWaiter()
				s.meets("release", fault)
				grant := notify.Signal{Round: 2, Token: time.Now().Add(time.Second).UnixMicro()}
				x.posts[2].OnSignal("a", grant)
				s.expect(splitTimeout, "ballot release", "other")
				x.posts[0].OnSignal("a", grant)
				x.posts[1].OnSignal("a", grant)
				if got := <-told; got != (notify.Signal{}) || len(told) > 0 {
					t.Errorf("the waiter receives %+v, and %d more signals", got, len(told))
				}
				s.servers[0].Del("k")
				s.servers[1].Del("k")
				if g := s.ask("a", 3, true); g.Token <= grant.Token {
					t.Errorf("the waiter holds token %d, and returned %d", g.Token, grant.Token)
				}
				s.release("a")
			})
		})
	}
}

// The message of a minority's hand-off is lost. The waiter's next ballot finds
// the grant and returns it, even if its token is too low for that server.
func TestUnheardHandOffIsReturned(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.take(0, 1)
		fence := strconv.FormatInt(time.Now().Add(time.Second).UnixMicro(), 10)
		for key, value := range map[string]string{"k": "a", "warlock:{k}:fence": fence} {
			if err := s.servers[2].Set(key, value); err != nil {
				t.Fatal(err)
			}
		}
		s.ask("a", 2, false)
		s.expect(splitTimeout-1, "ballot", "a")
		s.expect(1, "release", "")
	})
}

// A hand-off and the refusal before it travel on different connections, and may
// arrive in either order.
func TestHandOffThatOvertakesARefusalIsReturned(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.meets("ballot", delay(time.Millisecond))
		x, _ := s.newWaiter()
		x.posts[2].OnSignal("a", notify.Signal{Round: 2, Token: 9})
		s.expect(splitTimeout, "ballot release", "other")
	})
}

// A panic in the package's own code leaves the mutex unlocked.
func TestPanicLeavesTheMutexUnlocked(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		x, _ := s.newWaiter()
		posts := x.posts
		for name, f := range map[string]func(){
			"hear":      func() { posts[0].OnSignal("a", notify.Signal{}) },
			"wakesLate": func() { x.late = time.NewTimer(time.Hour); x.wakesLate() },
		} {
			x.posts = nil // both index it
			func() {
				defer func() { _ = recover() }()
				f()
				t.Errorf("%s did not panic", name)
			}()
			if x.posts = posts; !s.quorum.mu.TryLock() {
				t.Errorf("%s left the mutex locked", name)
			}
			s.quorum.mu.Unlock()
		}
	})
}
