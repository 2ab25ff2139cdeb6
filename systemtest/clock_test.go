package systemtest

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// What happens when the wall clock of a real server is set.

// The holder goes by its own monotonic clock, never by the server's. A server
// whose clock leaps ahead ends the lease, which the holder learns at its next
// renewal.
func TestServersClockLeapsAhead(t *testing.T) {
	s := redistest.StartWithClock(t)
	m, clock, _ := locktest.Counted(s)
	l := locktest.Lock(t, m)
	deadline := l.Deadline()
	s.SetClock(2 * locktest.Long)
	if s.Get(locktest.Key) != "" {
		t.Fatal("the key did not expire by the server's clock")
	}
	if l.Context().Err() == nil && !l.Deadline().Equal(deadline) {
		t.Error("the deadline moved with the server's clock")
	}
	next := locktest.NewMutex(s, locktest.Long)
	if got := locktest.Lock(t, next); got.Fence() <= l.Fence() {
		t.Errorf("the token %d is not above %d", got.Fence(), l.Fence())
	}
	clock.Advance(locktest.Long / 3) // when it renews, long before its deadline
	locktest.Wait(t, l.Context().Done(), "the holder is told")
	if cause := context.Cause(l.Context()); !errors.Is(cause, lease.ErrTaken) {
		t.Errorf("the holder was told %v, want it told by its renewal", cause)
	}
	if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
		t.Errorf("UnlockContext: %v", err)
	}
}

// A server whose clock is set back keeps the key longer. The holder's belief
// ends with its own deadline all the same.
func TestServersClockStepsBack(t *testing.T) {
	s := redistest.StartWithClock(t)
	m, clock, _ := locktest.Counted(s, warlock.WithoutRenewal())
	l := locktest.Lock(t, m)
	s.SetClock(-2 * time.Minute)
	if ttl := s.TTL(locktest.Key); ttl < locktest.Long+time.Minute {
		t.Fatalf("the key lives for %v: the server's clock was not set", ttl)
	}
	clock.Advance(clock.Until(l.Deadline()))
	locktest.Wait(t, l.Context().Done(), "the lease ends")
	if err := context.Cause(l.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
		t.Errorf("the cause is %v", err)
	}
	if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
		t.Errorf("UnlockContext: %v", err)
	}
	locktest.OnlyFence(t, s) // what was left of the lease was released, not waited for
}

// Promise: tokens rise though the server's clock is set back by up to the
// floor's lifetime after a lease, however that ended, or during it.
func TestPromiseTokensRiseOverAStepBack(t *testing.T) {
	const back = -119 * time.Second
	ends := map[string]func(t *testing.T, s *redistest.Server, m *warlock.Mutex){
		"released":         func(t *testing.T, _ *redistest.Server, m *warlock.Mutex) { locktest.Unlock(t, m) },
		"released by hand": func(_ *testing.T, s *redistest.Server, _ *warlock.Mutex) { s.Do("DEL", locktest.Key) },
		"run out":          func(_ *testing.T, s *redistest.Server, _ *warlock.Mutex) { s.Expire(locktest.Key) },
	}
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			s := redistest.StartWithClock(t)
			first := locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
			m := locktest.NewMutex(s, locktest.Long)
			s.Do("DEL", locktest.Key)
			second := locktest.Lock(t, m)
			end(t, s, m)
			s.SetClock(back)
			third := locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
			s.SetClock(2 * back) // while it is held
			s.Do("DEL", locktest.Key)
			fourth := locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
			tokens := []int64{first.Fence(), second.Fence(), third.Fence(), fourth.Fence()}
			for i := range tokens[1:] {
				if tokens[i+1] <= tokens[i] {
					t.Fatalf("the tokens do not rise: %d", tokens)
				}
			}
			if ahead := time.UnixMicro(fourth.Fence()).Sub(time.Now().Add(2 * back)); ahead < time.Minute {
				t.Errorf("the clock was not set back: the token is %v ahead of it", ahead)
			}
		})
	}
}

// A server of a quorum restarts empty, and then its clock is set, as after a boot.
// It does not vote before all leases have ended that it may have forgotten.
func TestPromiseNoVoteAfterALeapOfTheClock(t *testing.T) {
	t.Parallel() // it mostly waits
	for name, leap := range map[string]time.Duration{"ahead": time.Minute, "back": -time.Minute} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const ttl = 4 * time.Second
			s := servers{redistest.StartWithClock(t), redistest.Start(t), redistest.Start(t)}
			witness := warlock.NewQuorumKeyed(s.clients(), "witness:", ttl)
			witness.Lock("1") // all three servers know the longest ttl
			withoutLast := s.clients(hasty)
			withoutLast[2].(*redis.Client).AddHook(redistest.Hook{Dial: func(redis.DialHook) redis.DialHook {
				return func(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }
			}})
			holder := warlock.NewQuorumMutex(withoutLast, locktest.Key, ttl, warlock.WithoutRenewal())
			holder.Lock()
			held := holder.Lease()

			s[0].Kill()
			s[0].Restart()
			redistest.Eventually(t, func() bool { // the witness notices the restart
				witness.TryLock("2")
				return s[0].Get("warlock:quorum:memory") != ""
			}, "the server has a new memory")
			s[0].SetClock(leap)

			other := warlock.NewQuorumMutex(s.clients(hasty), locktest.Key, ttl)
			tries := 0
			for ; held.Context().Err() == nil; tries++ {
				if other.TryLock() && held.Context().Err() == nil {
					t.Fatal("two hold the lock")
				}
			}
			if tries == 0 {
				t.Fatal("the lease ended before another tried")
			}
			if other.Lease() == nil {
				locktest.Lock(t, other)
			}
			locktest.Unlock(t, other)
		})
	}
}
