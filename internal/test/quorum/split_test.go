package quorum_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tests of split votes, and of servers with different latencies.

// Servers 0 and 1 hand the lock to the winner, and server 2 to the loser, who returns it. So the
// winner's lease reaches all servers and survives the failure of any one.
func TestPromiseAMinorityHandOffIsReturned(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		_, holder := s.contender(t)
		p, winner := s.contender(t)
		_, loser := s.contender(t)
		lock(t, holder)
		var delayed atomic.Bool // its first ballot reaches server 2 just after the release
		p.delay(2, func(cmd redis.Cmder) bool {
			return redistest.IsBallot(cmd) && !delayed.Swap(true)
		}, 3*ms)
		won := start(t, winner.LockContext)
		time.Sleep(ms)
		waiting := locktest.Begin(t, loser.LockContext)
		time.Sleep(ms)
		holder.Unlock()
		wantAfter(t, 0, "the hand-off", won)
		lease := winner.Lease()
		if third := s.holder(2); third == lease.ID() || third == "" {
			t.Fatalf("the votes are not split: server 2 has %q", third)
		}
		time.Sleep(25 * ms)
		s.wantHolder(t, lease.ID())
		s[0].Link.Freeze()
		time.Sleep(2 * ttl)
		if err := context.Cause(lease.Context()); err != nil {
			t.Error(err)
		}
		s[0].Link.Thaw()
		waiting.Cancel()
		locktest.Unlock(t, winner)
	})
}

// Two waiters have one vote each, and do not wait for the frozen third server.
func TestSplitVotesWithAFrozenServer(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		a, first := s.contender(t)
		b, second := s.contender(t)
		a.setRTT(ms, 0, 0)
		b.setRTT(0, ms, 0)
		s[2].Link.Freeze()
		done := make(chan error, 2)
		for _, m := range []*warlock.Mutex{first, second} {
			go func() { done <- m.Do(t.Context(), func(context.Context) error { return nil }) }()
			time.Sleep(ms / 10) // a is first in the queue
		}
		for range 2 {
			if err := locktest.WaitWithin(t, 50*ms, done, "a waiter has had the lock"); err != nil {
				t.Error(err)
			}
		}
	})
}

// Server 1 missed a release, so a majority needs server 2, which is far away.
func TestPromiseADistantServerCounts(t *testing.T) {
	const earlierID = "00000000-0000-0000-0000-000000000000:1"
	for name, c := range map[string]struct {
		known, tries bool
		trips        time.Duration
	}{
		"a wait": {known: true, trips: 1},
		"a try":  {known: true, tries: true, trips: 1},
		// The waiter gives up on its first ballot, and the next has to wait for that late vote.
		"a wait that does not know the distance": {trips: 3},
	} {
		for _, trip := range redistest.SampleFirst(400*ms, 25*ms) {
			inBubble(t, func(t *testing.T, s servers) {
				p, m := s.contender(t)
				p.setRTT(0, 0, trip)
				if c.known {
					warmUp(t, m)
				}
				s[1].Do("SET", key, earlierID, "PX", ttl.Milliseconds())
				call := m.LockContext
				if c.tries {
					call = granted(m.TryLockContext)
				}
				takesAtMost(t, c.trips*trip, name, call)
				m.Unlock()
			})
		}
	}
}

// A release reaches server 0 before the waiter's ballot, and server 1 after it. The waiter asks
// those two again rather than wait for a distant server whose vote is late.
func TestBallotCrossesARelease(t *testing.T) {
	const trip = 100 * ms
	inBubble(t, func(t *testing.T, s servers) {
		first, holder := s.contender(t)
		p, waiter := s.contender(t)
		p.setRTT(0, 0, trip)
		lock(t, waiter) // measures the distances
		waiter.Unlock()
		time.Sleep(2*trip + ms) // nothing is in flight, and the subscribers are still active
		p.delay(2, redistest.IsBallot, trip)
		lock(t, holder)
		time.Sleep(50 * ms) // the next ballot's token is above this one's
		first.delay(1, anyCommand, 5*ms)
		holder.Unlock()
		takesAtMost(t, 3*trip/2, "Lock", waiter.LockContext)
		waiter.Unlock()
	})
}

// Waiters take turns on a server that the holder cannot reach. None can win a majority, so they
// only poll, and do not wake each other.
func TestPromiseAWaiterThatCannotWinOnlyPolls(t *testing.T) {
	// A TTL has three polls, each with three ballots and perhaps a vote return.
	const limit = 15
	for _, trip := range redistest.SampleFirst(0, 100*ms, time.Hour) { // to that server
		inBubble(t, func(t *testing.T, s servers) {
			first, holder := s.contender(t)
			first.links[2].Freeze()
			lock(t, holder)
			var waiters []*process
			for i := range 4 {
				p, m := s.contender(t)
				p.setRTT(0, 0, trip)
				waiter := locktest.WriteLocker(m)
				if i < 2 {
					waiter = p.reader()
				}
				go func() {
					if waiter.LockContext(t.Context()) == nil {
						t.Error("two hold the lock")
					}
				}()
				waiters = append(waiters, p)
				time.Sleep(time.Second / 2)
			}
			for _, p := range waiters {
				p.requests.Store(0)
			}
			time.Sleep(ttl)
			for _, p := range waiters {
				if n := p.requests.Load(); n > limit {
					t.Errorf("%v away, a waiter sent %d requests within a TTL", trip, n)
				}
			}
		})
	}
}

// Each request has its own Mutex, and each process is nearest to another server. The servers still
// agree on whom to pass over, so the key serves 80 % of what hand-offs allow.
func TestPromiseOverloadDoesNotStopAQuorum(t *testing.T) {
	redistest.SkipUnlessAllCases(t)
	const (
		work, trip = 6 * ms, 4 * ms
		interval   = (work + trip) / 10
		wait, span = 150 * ms, 300 * ms
	)
	redistest.AllowPoolWaits(t)
	inBubble(t, func(t *testing.T, s servers) {
		processes := []*process{s.process(), s.process(), s.process()}
		for i, p := range processes {
			for j, link := range p.links {
				link.SetDelay(time.Duration(1+(i+j)%3) * trip / 4)
			}
			warmUp(t, p.mutex())
		}
		var served atomic.Int64
		var group sync.WaitGroup
		for i, start := 0, time.Now(); time.Since(start) < 2*wait+span; i++ {
			m := processes[i%3].mutex(warlock.WithMaxWait(wait))
			group.Go(func() {
				err := m.Do(t.Context(), func(context.Context) error {
					if d := time.Since(start) - 2*wait; d >= 0 && d < span {
						served.Add(1)
					}
					time.Sleep(work)
					return nil
				})
				if err != nil && !errors.Is(err, warlock.ErrNotAcquired) {
					t.Errorf("%v, want the error of a busy lock", err)
				}
			})
			time.Sleep(interval)
		}
		group.Wait()
		if capacity := int64(span / (work + trip)); 10*served.Load() < 8*capacity {
			t.Errorf("served %d, but the capacity is %d", served.Load(), capacity)
		}
		time.Sleep(2 * trip)
		s.wantOnlyFences(t)
	})
}
