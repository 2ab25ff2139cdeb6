package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tests of split votes, and of servers with different latencies.

// A contender is a process with a Mutex.
type contender struct {
	*process
	*warlock.Mutex
	ballotDelay atomic.Int64 // of ballots to server 2
	released    atomic.Bool
}

// contender returns a process that has just waited for another lock, so its
// subscribers are active and every server can hand a lock to it after its first
// request. It has spare connections, so no request is delayed by a handshake.
func (s servers) contender(t *testing.T) *contender {
	p := &contender{process: s.process(failFast, func(o *redis.Options) {
		o.ReadTimeout = 5 * time.Second
	})}
	p.intercept(2, func(cmd redis.Cmder) bool {
		if redistest.IsBallot(cmd) {
			time.Sleep(time.Duration(p.ballotDelay.Load()))
		}
		return true
	})
	other := warlock.NewQuorumMutex(p.clients, "other", ttl, warlock.QuorumPersistent())
	lock(t, other)
	ctx, cancel := context.WithTimeout(t.Context(), ms)
	defer cancel()
	second := warlock.NewQuorumMutex(p.clients, "other", ttl, warlock.QuorumPersistent())
	if second.LockContext(ctx) == nil {
		t.Fatal("two hold the lock")
	}
	other.Unlock()
	synctest.Wait()
	for _, client := range p.clients {
		for range 3 {
			conn := client.(*redis.Client).Conn()
			defer conn.Close()
			conn.Ping(t.Context())
		}
	}
	p.Mutex = p.mutex()
	return p
}

// setRTT sets the round-trip time between some processes and a server.
func setRTT(server int, trip time.Duration, processes ...*contender) {
	for _, p := range processes {
		p.links[server].SetDelay(trip / 2)
	}
}

func freeze(server int, processes ...*contender) {
	for _, p := range processes {
		p.links[server].Freeze()
	}
}

// wait starts to wait for the lock, and returns a millisecond later. The result
// yields the time of the grant. The lock is released when the test ends.
func (p *contender) wait(t *testing.T) <-chan time.Time {
	granted := make(chan time.Time, 1)
	go func() {
		if p.LockContext(t.Context()) == nil {
			granted <- time.Now()
			<-t.Context().Done()
			p.release()
		}
	}()
	time.Sleep(ms)
	return granted
}

// release unlocks the lock that wait acquired, at most once.
func (p *contender) release() {
	if !p.released.Swap(true) {
		p.Unlock()
	}
}

// split releases a lock so that servers 0 and 1 hand it to the first of the late
// processes, and server 2 hands it to loser. The late processes asked first, but
// their requests reach server 2 just after the release. The result yields the
// times of their grants.
func (s servers) split(t *testing.T, loser *contender, late ...*contender) []<-chan time.Time {
	holder := s.contender(t)
	lock(t, holder.Mutex)
	var grants []<-chan time.Time
	for _, p := range late {
		p.ballotDelay.Store(int64(time.Duration(len(late)+2) * ms))
		grants = append(grants, p.wait(t))
		p.ballotDelay.Store(0)
	}
	loser.wait(t)
	holder.Unlock()
	<-grants[0]
	if id := late[0].Lease().ID(); s.holder(0) != id || s.holder(2) == id || s.holder(2) == "" {
		t.Fatalf("the votes are not split: %q, %q", s.holder(0), s.holder(2))
	}
	return grants
}

// Fault 96: a waiter returns a lock that only a minority handed to it, so the lease of the
// winner reaches all servers and survives the failure of any one.
func TestPromiseAMinorityHandOffIsReturned(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		winner, loser := s.contender(t), s.contender(t)
		s.split(t, loser, winner)
		lease := winner.Lease()
		redistest.After(t, 10*ms, func() bool { return s[2].Get(key) == lease.ID() },
			"all servers have the lease")
		freeze(0, winner, loser)
		time.Sleep(2 * ttl)
		if err := context.Cause(lease.Context()); err != nil {
			t.Error(err)
		}
	})
}

// After a split, one of the winner's servers freezes and the winner unlocks. The
// next waiter needs the server that voted for the loser.
func TestReleaseAfterASplitWithAFrozenServer(t *testing.T) {
	for hold, want := range map[time.Duration]time.Duration{5 * ms: 5 * ms, 100 * ms: 0} {
		t.Run(fmt.Sprint("held for ", hold), func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				winner, next, loser := s.contender(t), s.contender(t), s.contender(t)
				grants := s.split(t, loser, winner, next)
				time.Sleep(hold)
				freeze(0, winner, next, loser)
				go winner.release()
				locktest.WaitExactly(t, want, grants[1], "the next waiter has the lock")
			})
		})
	}
}

// Fault 74: two waiters have one vote each, and do not wait for the frozen
// third server.
func TestSplitVotesWithAFrozenServer(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		a, b := s.contender(t), s.contender(t)
		setRTT(0, ms, a)
		setRTT(1, ms, b)
		freeze(2, a, b)
		done := make(chan error, 2)
		for _, p := range []*contender{a, b} {
			go func() { done <- p.Do(t.Context(), func(context.Context) error { return nil }) }()
			time.Sleep(ms / 10) // a is first in the queue
		}
		for range 2 {
			// Two ballots, each after a pause of up to 4 ms, and with a timeout of 10 ms and
			// four round trips.
			const most = 2 * (4 + 10 + 4) * ms
			if err := locktest.WaitWithin(t, most, done, "a waiter has had the lock"); err != nil {
				t.Error(err)
			}
		}
	})
}

// Server 1 missed a release, so a majority needs server 2, which is far away.
func TestPromiseADistantServerCounts(t *testing.T) {
	for _, trip := range []time.Duration{25 * ms, 100 * ms, 400 * ms} {
		// A waiter that does not know the distance yet gives up on its first
		// ballot. Its next ballot has to wait for that late vote.
		for known, want := range map[bool]time.Duration{true: trip, false: 3 * trip} {
			t.Run(fmt.Sprintf("%v, known %v", trip, known), func(t *testing.T) {
				inBubble(t, func(t *testing.T, s servers) {
					p := s.contender(t)
					setRTT(2, trip, p)
					if known {
						warmUp(t, p.Mutex)
					}
					s.missRelease(1)
					takes(t, want, "Lock", p.LockContext)
					p.Unlock()
				})
			})
		}
	}
}

// missRelease leaves the lease of another process on a server.
func (s servers) missRelease(server int) {
	s[server].Do("SET", key, "00000000-0000-0000-0000-000000000000:1", "PX", ttl.Milliseconds())
}

// TryLock waits for a distant server too, if the outcome depends on it.
func TestTryLockWaitsForADistantServer(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const trip = 400 * ms
		p := s.contender(t)
		setRTT(2, trip, p)
		warmUp(t, p.Mutex)
		s.missRelease(1)
		began := time.Now()
		if ok, took := p.TryLock(), time.Since(began); !ok || took != trip {
			t.Fatalf("TryLock returns %v after %v, want true after %v", ok, took, trip)
		}
		p.Unlock()
	})
}

// Server 1 misses the release, and server 2 has become slow since the waiter last
// asked. The waiter gives up on its ballot. It would then sleep until its next
// poll, but the late vote wakes it.
func TestLateVoteWakesTheWaiter(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const trip = 100 * ms
		holder, waiter := s.contender(t), s.contender(t)
		lock(t, holder.Mutex)
		granted := waiter.wait(t)
		freeze(1, holder)
		setRTT(2, trip, holder, waiter)
		go holder.Unlock()
		const want = 3*trip + 2*ms // the release, two ballots, and the delay of the wake-up
		locktest.WaitExactly(t, want, granted, "the waiter has the lock")
	})
}

// Hand-offs from servers at unequal distances make a majority without a ballot.
func TestHandOffWaitsForADistantServer(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		holder, waiter := s.contender(t), s.contender(t)
		setRTT(1, 50*ms, holder, waiter)
		setRTT(2, 80*ms, holder, waiter)
		lock(t, holder.Mutex)
		time.Sleep(time.Second)
		granted := waiter.wait(t)
		time.Sleep(ttl / 2) // it has polled since its subscribers became active
		waiter.requests.Store(0)
		go holder.Unlock()
		locktest.WaitExactly(t, 50*ms, granted, "the hand-off")
		if n := waiter.requests.Load(); n != 0 {
			t.Errorf("the hand-off cost the waiter %d requests", n)
		}
	})
}

// One server renews the lease, one does not have it, and one is frozen. The
// holder restores the lease on the second, and the next renewal succeeds.
func TestPromiseAFailedRenewalRepairs(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.contender(t)
		lease := lock(t, p.Mutex)
		s[1].Expire(key)
		freeze(2, p)
		redistest.After(t, ttl/3+repairDelay, func() bool { return s[1].Get(key) == lease.ID() },
			"the server has the lease")
		time.Sleep(2 * ttl)
		locktest.Unlock(t, p.Mutex)
	})
}

// A lease that a majority does not have is lost, and is not restored, even if
// the answers of that majority are far apart.
func TestPromiseALeaseThatAMajorityLacksIsLost(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.contender(t)
		lease := lock(t, p.Mutex)
		if err := lease.Extend(t.Context(), ttl); err != nil { // loads the script
			t.Fatal(err)
		}
		synctest.Wait()
		s[0].Expire(key)
		s[1].Expire(key)
		setRTT(1, 100*ms, p)
		locktest.WaitExactly(t, ttl/3+100*ms, lease.Context().Done(), "the lease ends")
		time.Sleep(time.Second)
		s.wantHolder(t, "")
		if err := p.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext: %v", err)
		}
	})
}

// A waiter that cannot win only polls, whatever the third server does. A poll is
// three ballots, plus a vote return if the third server votes for the waiter.
func TestPromiseAWaiterThatCannotWinOnlyPolls(t *testing.T) {
	const polls = 6
	for name, c := range map[string]struct {
		trip     time.Duration // to the third server
		requests int64
	}{
		"near":   {0, polls * 4},
		"far":    {100 * ms, polls * 4},
		"frozen": {time.Hour, polls*2 + polls/2}, // a ballot times out after the next poll
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				holder, waiter := s.contender(t), s.contender(t)
				freeze(2, holder) // so the third server stays free
				setRTT(2, c.trip, waiter)
				<-holder.wait(t)
				waiter.wait(t)
				time.Sleep(time.Second)
				waiter.requests.Store(0)
				time.Sleep(polls * ttl / 3)
				if n := waiter.requests.Load(); n != c.requests {
					t.Errorf("the waiter sent %d requests, want %d", n, c.requests)
				}
			})
		})
	}
}

// Waiters take turns on a server that lacks the lease. They do not wake each other for
// that, because none can win a majority.
func TestPromiseWaitersLeaveALostServerAlone(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const waiters = 12
		holder := s.contender(t)
		<-holder.wait(t)
		freeze(0, holder) // so it cannot repair the server
		var processes []*process
		for range waiters {
			p := s.process()
			processes = append(processes, p)
			go func() {
				if p.reader().LockContext(t.Context()) == nil {
					t.Error("two hold the lock")
				}
			}()
			time.Sleep(ttl / 3 / (waiters + 1))
		}
		s[0].Expire(key)
		for _, p := range processes {
			p.requests.Store(0)
		}
		time.Sleep(ttl)
		for _, p := range processes {
			// Three polls: three ballots each, plus a vote return if the waiter
			// got the vote.
			if n := p.requests.Load(); n < 3*3 || n > 3*4 {
				t.Errorf("a waiter sent %d requests within a TTL", n)
			}
		}
	})
}
