package contract_test

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests change the wall clock of a real server.

// After a forward jump the key expires on the server. The holder uses its own
// clock, and finds out at its next renewal.
func TestServerClockJumpsForward(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL)
		l := locktest.Lock(t, m)
		s.SetClock(2 * locktest.LongTTL)
		next := locktest.NewMutex(s, locktest.LongTTL)
		if !next.TryLock() || next.Lease().Fence() <= l.Fence() {
			t.Fatal("the next holder has no lock, or no higher token")
		}
		locktest.WaitExactly(t, locktest.LongTTL/3, l.Context().Done(), "the lease ends")
		mustMatch(t, context.Cause(l.Context()), lease.ErrTaken)
		mustMatch(t, m.UnlockContext(t.Context()), warlock.ErrLeaseLost)
	})
}

// Tokens increase even if the clock steps back by almost the fence key's lifetime.
func TestPromiseTokensIncreaseWhenClockJumpsBack(t *testing.T) {
	const back = -119 * time.Second
	for name, end := range map[string]func(*redistest.Server, *warlock.Mutex){
		"released": func(_ *redistest.Server, m *warlock.Mutex) { m.Unlock() },
		"deleted":  func(s *redistest.Server, _ *warlock.Mutex) { s.Do("DEL", locktest.Key) },
		"expired": func(s *redistest.Server, _ *warlock.Mutex) {
			time.Sleep(2 * time.Second)
			s.Get(locktest.Key) // otherwise the step back would revive the key
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				var last int64
				for step := range time.Duration(3) {
					s.SetClock(step * back)
					m := locktest.NewMutex(s, time.Second, warlock.WithoutRenewal())
					last = wantHigherToken(t, locktest.Lock(t, m), last)
					end(s, m)
				}
			})
		})
	}
}

// The clock jumps by one to two waiter TTLs. The release drops all waiters as
// dead but wakes one. The others rejoin at their next poll.
func TestWaitersSurviveClockJump(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		const waiters = 3
		holder := locktest.NewMutex(s, locktest.LongTTL)
		holder.Lock()
		served := make(chan error, waiters)
		for range waiters {
			m := locktest.NewMutex(s, 40*time.Second)
			go func() { served <- m.Do(t.Context(), noWork) }()
		}
		waitSubscribed(t, s, waiters)
		s.SetClock(time.Minute)
		holder.Unlock()
		for _, limit := range [waiters]time.Duration{0, 4 * time.Second, 0} {
			succeedsBy(t, limit, served)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// A quorum server restarts empty and then its clock is set, as after a reboot.
// It must not vote until every lease that it may have lost has ended.
func TestPromiseNoVoteAfterClockJump(t *testing.T) {
	for _, jump := range []time.Duration{time.Minute, -time.Minute} {
		t.Run(jump.String(), func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) { testNoVoteAfter(t, s, jump) })
		})
	}
}

func testNoVoteAfter(t *testing.T, s *redistest.Server, jump time.Duration) {
	const ttl = 4 * time.Second
	second, third := redistest.StartInBubble(t), redistest.StartInBubble(t)
	clients := func(toThird *redistest.Link) []redis.UniversalClient {
		return []redis.UniversalClient{
			s.Client(failFast), second.Client(failFast), toThird.Client(third, failFast),
		}
	}
	up, down := new(redistest.Link), new(redistest.Link)
	down.Down()
	witness := warlock.NewQuorumKeyed(clients(up), "witness:", ttl)
	witness.Lock("1") // all three servers record the longest TTL
	held := locktest.Lock(t,
		warlock.NewQuorumMutex(clients(down), locktest.Key, ttl, warlock.WithoutRenewal()))

	s.WaitIdle()
	s.Kill()
	s.Restart()
	witness.TryLock("2")
	redistest.Within(t, ttl/3, func() bool { return s.Get("warlock:quorum:memory") != "" },
		"the witness records the restart, at its next renewal at the latest")
	s.SetClock(jump)

	other := warlock.NewQuorumMutex(clients(up), locktest.Key, ttl)
	for ; held.Context().Err() == nil; time.Sleep(ttl / 16) {
		if other.TryLock() {
			t.Fatal("two processes hold the lock")
		}
	}
	succeedsBy(t, ttl, goCall(t.Context(), other.LockContext))
}
