package quorum_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tests of single requests that fail or run late.

// A server does not answer the ballot of a refused attempt, so it is sent a release. That
// release runs after a later attempt was granted the lock, and must leave it alone.
func TestPromiseALateVoteReturnTakesNoLaterGrant(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const id = 10 // the index of the ID in a command
		var lost atomic.Value
		var late atomic.Int64
		p, first := s.process(failFast), s.process().mutex()
		p.intercept(0, func(cmd redis.Cmder) bool {
			if redistest.IsBallot(cmd) && lost.CompareAndSwap(nil, cmd.Args()[id]) {
				time.Sleep(50 * ms) // the others have answered
				return false
			}
			if redistest.IsVoteReturn(cmd) && cmd.Args()[id] == lost.Load() {
				time.Sleep(2 * time.Second)
				late.Add(1)
			}
			return true
		})
		lock(t, first)
		m := p.mutex(warlock.WithRetry(1000, 100*ms))
		locked := start(t, m.LockContext)
		time.Sleep(60 * ms)
		p.links[2].Down() // so m needs the vote of server 0
		locktest.Unlock(t, first)
		if err := <-locked; err != nil || late.Load() > 0 {
			t.Fatalf("Lock returns %v after %d late releases", err, late.Load())
		}
		for range 30 {
			time.Sleep(100 * ms)
			s[:2].wantHolder(t, m.Lease().ID())
		}
		if late.Load() == 0 {
			t.Error("no release was late")
		}
		locktest.Unlock(t, m)
	})
}

// A stray holds copies of requests to one server, which the test delivers late.
type stray struct {
	mu     sync.Mutex
	copies [][]any
}

// copy keeps a copy of each of p's requests to a server that is matches.
func (p *process) copy(server int, matches func(redis.Cmder) bool) *stray {
	s := new(stray)
	p.intercept(server, func(cmd redis.Cmder) bool {
		if matches(cmd) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.copies = append(s.copies, slices.Clone(cmd.Args()))
		}
		return true
	})
	return s
}

// deliver runs the copies on server.
func (s *stray) deliver(t *testing.T, server *redistest.Server) {
	t.Helper()
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.copies) == 0 {
		t.Fatal("no such request was sent")
	}
	for _, args := range s.copies {
		server.Do(args...)
	}
	s.copies = nil
}

// A process gets only the vote of server 0, whose return is late. It wins on the others, and
// is cut off from one of them, so the old vote counts when it is renewed.
func TestPromiseALateVoteReturnTakesNoRenewedLease(t *testing.T) {
	for name, locker := range map[string]func(*process) locktest.Locker{
		"writer": func(p *process) locktest.Locker { return locktest.WriteLocker(p.mutex()) },
		"reader": (*process).reader,
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p := s.process(failFast)
				warmUp(t, p.mutex())
				returns := p.copy(0, redistest.IsVoteReturn)
				var lost atomic.Bool
				p.intercept(0, func(cmd redis.Cmder) bool {
					lost.CompareAndSwap(false, redistest.IsVoteReturn(cmd))
					return !lost.Load() || redistest.IsRenewal(cmd)
				})
				for _, server := range []int{1, 2} {
					p.intercept(server, func(redis.Cmder) bool { return lost.Load() })
				}
				l := locker(p)
				lease := locktest.MustLock(t, l)
				p.links[2].Down()
				time.Sleep(2 * ttl)
				returns.deliver(t, s[0])
				if lease.Context().Err() != nil || s.holder(0) == "" || s.holder(2) != "" {
					t.Errorf("the lease has the error %v, and the servers have %q, %q and %q",
						lease.Context().Err(), s.holder(0), s.holder(1), s.holder(2))
				}
				p.links[2].Up()
				_ = l.UnlockContext(t.Context()) // only one server may be reachable yet
			})
		})
	}
}

// wantFence fails the test unless server 0 refuses token.
func (s servers) wantFence(t *testing.T, token int64) {
	t.Helper()
	if got, _ := strconv.ParseInt(s[0].Get(fence), 10, 64); got < token {
		t.Errorf("the fence is %d below a token that a holder had", token-got)
	}
}

// takeTurn lets two goroutines of m wait for holder, and run work one after another. Their
// lease has more tokens than they use.
func takeTurn(t *testing.T, m, holder *warlock.Mutex, work func(context.Context) error) {
	t.Helper()
	lock(t, holder)
	do := func(ctx context.Context) error { return m.Do(ctx, work) }
	first, second := start(t, do), start(t, do)
	time.Sleep(ttl / 2) // until a request is sent for both
	locktest.Unlock(t, holder)
	if err := errors.Join(<-first, <-second); err != nil {
		t.Fatal(err)
	}
	time.Sleep(ms)
}

// After another process has had the lock, a late repair re-creates the key of an earlier
// lease. That lease's release then arrives too.
func TestPromiseALateRepairLowersNoFence(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, other := s.process(), s.process().mutex()
		repairs, releases := p.copy(0, redistest.IsRepair), p.copy(0, redistest.IsVoteReturn)
		takeTurn(t, p.mutex(), other, func(ctx context.Context) error {
			time.Sleep(repairDelay + ms) // until all servers have the lease
			s[0].Do("DEL", key)
			defer time.Sleep(repairDelay + ms/10)
			return warlock.LeaseFrom(ctx).Extend(ctx, ttl)
		})
		token := lock(t, other).Fence()
		locktest.Unlock(t, other)
		repairs.deliver(t, s[0])
		if s.holder(0) == "" {
			t.Fatal("the repair has not re-created the key")
		}
		releases.deliver(t, s[0])
		s.wantFence(t, token)
	})
}

// A late ballot queues an ID that has ended, and the next release hands it the lock. Its own
// release then arrives too.
func TestPromiseALateBallotLowersNoFence(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, other := s.process(), s.process().mutex()
		ballots, releases := p.copy(0, redistest.IsBallot), p.copy(0, redistest.IsVoteReturn)
		takeTurn(t, p.mutex(), other, func(context.Context) error { return nil })
		token := lock(t, other).Fence()
		p.intercept(0, func(redis.Cmder) bool { return false }) // or it would release at once
		ballots.deliver(t, s[0])
		locktest.Unlock(t, other)
		if s.holder(0) == "" {
			t.Fatal("the ID that has ended was not handed the lock")
		}
		releases.deliver(t, s[0])
		s.wantFence(t, token)
	})
}
