package quorum_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

// Tests of ballots that the near servers could decide if they were asked again.

const (
	farTrip = 100 * ms        // round-trip time of server 2
	grace   = 10*ms + farTrip // how long its vote is awaited once a retry could win
)

// farContender returns a contender that knows that server 2 is far away.
func (s servers) farContender(t *testing.T) *contender {
	p := s.contender(t)
	setRTT(2, farTrip, p)
	p.learnDistances(t)
	return p
}

// learnDistances lets p measure its round trips, which must not exceed farTrip.
func (p *contender) learnDistances(t *testing.T) {
	lock(t, p.Mutex)
	p.Unlock()
	time.Sleep(2*farTrip + ms) // nothing is in flight, and the subscribers are still active
}

// releaseLate locks and unlocks. The release reaches server 1 only after delay.
func (p *contender) releaseLate(t *testing.T, delay time.Duration) {
	lock(t, p.Mutex)
	time.Sleep(50 * ms) // the next ballot's token is above this one's
	p.intercept(1, func(redis.Cmder) bool {
		time.Sleep(delay)
		return true
	})
	p.Unlock()
}

// A release reaches server 0 before the waiter's ballot, and server 1 after it.
func TestBallotCrossesARelease(t *testing.T) {
	for name, c := range map[string]struct{ nearTrip, releaseDelay, voteDelay, want time.Duration }{
		"a punctual distant vote":    {20 * ms, 15 * ms, 0, farTrip},
		"a late distant vote":        {0, 5 * ms, farTrip, 5*ms + grace},
		"near servers at a distance": {20 * ms, 15 * ms, farTrip, 25*ms + grace + 2*20*ms},
		"a release after the vote":   {0, 3 * farTrip, farTrip, 2 * farTrip},
		"a release near the timeout": {0, 3 * farTrip, 5 * farTrip, 3*farTrip + 10*ms},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				holder, waiter := s.contender(t), s.farContender(t)
				setRTT(0, c.nearTrip, waiter)
				setRTT(1, c.nearTrip, waiter)
				waiter.ballotDelay.Store(int64(c.voteDelay))
				holder.releaseLate(t, c.releaseDelay)
				takes(t, c.want, "Lock", waiter.LockContext)
				waiter.Unlock()
			})
		})
	}
}

// Of five servers, two split their votes long before a majority has replied.
func TestPunctualVotesOfFiveServersCount(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		s = s.grow(t, 5)
		holder, waiter := s.contender(t), s.contender(t)
		for i, trip := range []time.Duration{2 * ms, 2 * ms, 60 * ms, 70 * ms, 70 * ms} {
			setRTT(i, trip, waiter)
		}
		waiter.learnDistances(t)
		holder.releaseLate(t, 5*ms)
		takes(t, 70*ms, "Lock", waiter.LockContext)
		waiter.Unlock()
	})
}

// Server 1 has missed a release, but keeps sending hints. The lock needs the late vote.
func TestFalseHintsEndOnlyOneBallot(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.farContender(t)
		p.ballotDelay.Store(int64(farTrip / 2))
		s.missRelease(1)
		granted := p.wait(t)
		began, id := time.Now().Add(-ms), s.holder(0)
		name, _, _ := strings.Cut(id, ":")
		for range 30 {
			s[1].Do("PUBLISH", "warlock:mailbox:"+name, id+" 0 0 "+key)
			time.Sleep(17 * ms)
		}
		const want = 2 * (farTrip + farTrip/2) // two ballots
		if took := (<-granted).Sub(began); took != want {
			t.Errorf("the lock is granted after %v, want %v", took, want)
		}
	})
}

// Server 1 has missed a release. That the waiter's subscription breaks does not mean
// that the lock is free there.
func TestLostSubscriptionDoesNotEndABallot(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.farContender(t)
		p.ballotDelay.Store(int64(farTrip))
		s.missRelease(1)
		time.AfterFunc(ms, p.links[1].BreakSubscriptions)
		takes(t, 2*farTrip, "Lock", p.LockContext)
		p.Unlock()
	})
}

// Server 1 has the lock free, but needs a higher token. Only a waiter asks again without the
// late vote: a TryLock call that gave up its votes could lose a free lock.
func TestTokenTooLowForANearServer(t *testing.T) {
	for try, want := range map[bool]time.Duration{false: grace, true: 2 * farTrip} {
		inBubble(t, func(t *testing.T, s servers) {
			p := s.farContender(t)
			p.ballotDelay.Store(int64(farTrip))
			s[1].Do("SET", fence, strconv.FormatInt(time.Now().Add(time.Second).UnixMicro(), 10))
			began := time.Now()
			if !try {
				p.Lock()
			} else if !p.TryLock() {
				t.Fatal("TryLock is refused")
			}
			if took := time.Since(began); took != want {
				t.Errorf("TryLock %v: the lock is granted after %v, want %v", try, took, want)
			}
			p.Unlock()
		})
	}
}
