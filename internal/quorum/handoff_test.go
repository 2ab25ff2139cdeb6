package quorum

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
)

// newWaiter returns a waiter that all servers have refused in round 2, and its signals.
func (s *fixture) newWaiter() (x *ID, signals chan notify.Signal) {
	signals = make(chan notify.Signal, 9)
	listener := notify.ListenerFunc(func(s notify.Signal) { signals <- s })
	x = s.quorum.subscriber.Register("a", listener).(*ID)
	s.occupy(0, 1, 2)
	s.acquire("a", 2, false)
	synctest.Wait()
	return x, signals
}

func TestHandOffNeedsAMajority(t *testing.T) {
	grant := func(r, token int64) notify.Signal { return notify.Signal{Round: r, Token: token} }
	const returned = 0 // this round stands for a returned vote
	type event struct {
		server int
		signal notify.Signal
	}
	for name, c := range map[string]struct {
		events  []event
		accepts bool
	}{
		"same token":       {[]event{{0, grant(2, 9)}, {2, grant(2, 9)}, {1, grant(2, 9)}}, true},
		"two tokens":       {[]event{{0, grant(2, 8)}, {2, grant(2, 9)}}, false},
		"later token":      {[]event{{0, grant(2, 8)}, {2, grant(2, 9)}, {0, grant(2, 9)}}, true},
		"one server twice": {[]event{{0, grant(2, 9)}, {0, grant(2, 9)}}, false},
		"earlier request":  {[]event{{0, grant(1, 9)}, {2, grant(1, 9)}}, false},
		"one returned before": {
			[]event{{2, grant(returned, 9)}, {0, grant(2, 9)}, {2, grant(2, 9)}}, false,
		},
		"a lower one returned": {
			[]event{{2, grant(returned, 8)}, {0, grant(2, 9)}, {2, grant(2, 9)}}, true,
		},
		"one returned after": {
			[]event{{2, grant(2, 9)}, {2, grant(returned, 9)}, {0, grant(2, 9)}}, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, s *fixture) {
				x, signals := s.newWaiter()
				for _, each := range c.events {
					if p := x.peers[each.server]; each.signal.Round != returned {
						p.OnSignal("a", each.signal)
					} else {
						ret := &protocol.VoteReturn{Request: x.ballot.Request, UpTo: each.signal.Token}
						p.update(func() { p.voteReturn, p.due = ret, time.Time{} })
					}
				}
				grants := 0
				for len(signals) > 0 {
					if <-signals != (notify.Signal{}) { // otherwise it is a hint to retry
						grants++
					}
				}
				if (x.goal == goalHold) != c.accepts || (grants == 1) != c.accepts {
					t.Errorf("the waiter has goal %d and received %d grants", x.goal, grants)
				}
			})
		})
	}
}

// A hand-off has the tokens above every floor of its majority. A release by ID reports no
// floor, which leaves one token.
func TestPromiseAHandOffHasTheHighestFloor(t *testing.T) {
	for _, c := range [][3]int64{{5, 7, 7}, {7, 5, 7}, {0, 5, 8}} {
		withFixture(t, func(t *testing.T, s *fixture) {
			x, signals := s.newWaiter()
			for i, floor := range c[:2] {
				x.peers[i].OnSignal("a", notify.Signal{Round: 2, Token: 9, Floor: floor})
			}
			if got := <-signals; got.Floor != c[2] {
				t.Errorf("the floors %d give %+v, want the floor %d", c[:2], got, c[2])
			}
		})
	}
}

// A vote return may run again, even if it was answered. It would remove a lease with its
// token, so later hand-offs of that token only wake the waiter.
func TestPromiseAReturnedHandOffIsNoLease(t *testing.T) {
	for name, fault := range map[string]func() error{
		"in flight": delay(time.Second), "lost": disconnect, "answered": func() error { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, s *fixture) {
				x, signals := s.newWaiter()
				s.inject("release", fault)
				grant := notify.Signal{Round: 2, Token: time.Now().Add(time.Second).UnixMicro()}
				x.peers[2].OnSignal("a", grant)
				s.expect(splitTimeout, "ballot release", "other")
				x.peers[0].OnSignal("a", grant)
				x.peers[1].OnSignal("a", grant)
				if got := <-signals; got != (notify.Signal{}) || len(signals) > 0 {
					t.Errorf("the waiter receives %+v, and %d more signals", got, len(signals))
				}
				s.servers[0].Del("k")
				s.servers[1].Del("k")
				if g := s.acquire("a", 3, true); g.Token <= grant.Token {
					t.Errorf("the waiter holds token %d, and returned %d", g.Token, grant.Token)
				}
				s.release("a")
			})
		})
	}
}

// The notification of a minority's hand-off is lost. The waiter's next ballot
// finds the grant and returns it, even if its token is too low for that server.
func TestUnnotifiedHandOffIsReturned(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.occupy(0, 1)
		fence := strconv.FormatInt(time.Now().Add(time.Second).UnixMicro(), 10)
		for key, value := range map[string]string{"k": "a", "warlock:{k}:fence": fence} {
			if err := s.servers[2].Set(key, value); err != nil {
				t.Fatal(err)
			}
		}
		s.acquire("a", 2, false)
		s.expect(splitTimeout-1, "ballot", "a")
		s.expect(1, "release", "")
	})
}

// A hand-off and the refusal before it travel on different connections, and may
// arrive in either order.
func TestHandOffThatOvertakesARefusalIsReturned(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.inject("ballot", delay(time.Millisecond))
		x, _ := s.newWaiter()
		x.peers[2].OnSignal("a", notify.Signal{Round: 2, Token: 9, Floor: 5})
		s.expect(splitTimeout, "ballot release", "other")
	})
}

// A holder hears of a lost subscription only if it has none left on a majority of the servers.
func TestHolderIgnoresOneLostSubscription(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		x, _ := s.newWaiter()
		for _, p := range x.peers {
			p.OnSignal("a", notify.Signal{Round: 2, Token: 9, Floor: 5})
		}
		defer x.Unregister()
		for i, want := range []bool{true, false} {
			p := x.peers[i]
			p.waiter.Resume(p.server.epochLock)
			synctest.Wait()
			if _, got := x.peers[2].handleSignal(notify.Signal{Local: true}); got != want {
				t.Errorf("with %d subscriptions, forwarded = %v, want %v", i+1, got, want)
			}
		}
	})
}
