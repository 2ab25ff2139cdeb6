package quorum_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

// Tests of ballots that the near servers could decide if they were asked again.

// farTrip is the round-trip time of server 2.
const farTrip = 400 * ms

// farContender returns a contender that knows that server 2 is far away.
func (s servers) farContender(t *testing.T) *contender {
	p := s.contender(t)
	setRTT(2, farTrip, p)
	lock(t, p.Mutex)
	p.Unlock()
	time.Sleep(2*farTrip + ms) // nothing is in flight, and the subscribers are still active
	return p
}

// A release reaches server 0 before the waiter's ballot, and server 1 after it.
func TestBallotCrossesARelease(t *testing.T) {
	for name, c := range map[string]struct{ nearTrip, releaseDelay, want time.Duration }{
		"within the split timeout":     {0, 5 * ms, 10 * ms},
		"after the split timeout":      {0, 50 * ms, 52 * ms}, // with the delay of the wake-up
		"after the distant vote":       {0, farTrip + ms, farTrip},
		"near servers at a distance":   {20 * ms, 15 * ms, 10*ms + 6*20*ms},
		"asking again would be slower": {farTrip / 4, 60 * ms, farTrip},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				holder, waiter := s.contender(t), s.farContender(t)
				setRTT(0, c.nearTrip, waiter)
				setRTT(1, c.nearTrip, waiter)
				lock(t, holder.Mutex)
				time.Sleep(50 * ms) // the waiter's token is above the holder's
				holder.intercept(1, func(redis.Cmder) bool {
					time.Sleep(c.releaseDelay)
					return true
				})
				holder.Unlock()
				takes(t, c.want, "Lock", waiter.LockContext)
				waiter.Unlock()
			})
		})
	}
}

// Server 1 notified the waiter before its ballot, and then refuses it. The ballot needs the
// distant server.
func TestEarlierNotificationDoesNotEndABallot(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		holder, waiter := s.contender(t), s.farContender(t)
		lock(t, holder.Mutex)
		reader := waiter.reader() // a reader is notified, but never handed the lock
		granted := start(t, reader.LockContext)
		time.Sleep(farTrip + ms)
		waiter.intercept(1, func(redis.Cmder) bool {
			s.missRelease(1)
			return true
		})
		holder.Unlock()
		wantAfter(t, farTrip, "RLock", granted)
		reader.Unlock()
	})
}

// Server 1 has the lock free, but needs a higher token. Only a waiter asks again without the
// distant vote: a TryLock call that gave up its votes could lose a free lock.
func TestTokenTooLowForANearServer(t *testing.T) {
	for try, want := range map[bool]time.Duration{false: 10 * ms, true: farTrip} {
		inBubble(t, func(t *testing.T, s servers) {
			p := s.farContender(t)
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
