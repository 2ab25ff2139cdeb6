package quorum_test

import (
	"context"
	"sync/atomic"
	"testing"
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

// A reader's vote return names no token. If its reply is lost, neither its late
// execution nor its retry removes a share that the reader wins later.
func TestPromiseAReaderOfAQuorumKeepsItsShare(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process(failFast)
		warmUp(t, p.mutex())
		began := time.Now()
		var ballots, returns atomic.Int64
		p.intercept(0, func(cmd redis.Cmder) bool {
			if !redistest.IsVoteReturn(cmd) || time.Since(began) > 900*ms {
				return true
			}
			returns.Add(1)
			time.AfterFunc(500*ms, func() { s[0].Admin.Do(context.Background(), cmd.Args()...) })
			return false
		})
		p.intercept(1, func(cmd redis.Cmder) bool { // the first ballot fails, and its retry
			return !redistest.IsBallot(cmd) || ballots.Add(1) > 2
		})
		p.links[2].Down()
		r := p.reader()
		locktest.MustLock(t, r)
		if returns.Load() == 0 {
			t.Error("no vote return failed")
		}
		for range 1000 {
			s[:2].wantHolder(t, locktest.Shared)
			time.Sleep(ms)
		}
		locktest.MustUnlock(t, r)
	})
}

// A server that fails a renewal is repaired, whether it fails before or after a
// majority has renewed the lease.
func TestQuorumRepairsAServerThatFailedARenewal(t *testing.T) {
	for _, after := range []time.Duration{0, 200 * ms} {
		inBubble(t, func(t *testing.T, s servers) {
			p := s.process()
			p.intercept(2, func(cmd redis.Cmder) bool {
				if redistest.IsRenewal(cmd) {
					time.Sleep(after)
				}
				return !redistest.IsRenewal(cmd)
			})
			m := p.mutex()
			lease := lock(t, m)
			p.links[0].SetDelay(ms)
			extended := start(t, func(ctx context.Context) error { return lease.Extend(ctx, time.Hour) })
			redistest.After(t, after+repairDelay, func() bool { return s[2].TTL(key) > ttl },
				"the server has the longer lease")
			wantAfter(t, 0, "Extend", extended)
			locktest.Unlock(t, m)
		})
	}
}

// A reader's lease is repaired as a share, so other readers can still join.
func TestQuorumRepairsAReader(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		a, b := s.process().reader(), s.process().reader()
		lease := locktest.MustLock(t, a)
		s.wantHolder(t, locktest.Shared)
		s[2].Do("FLUSHALL")
		if err := lease.Extend(t.Context(), 2*ttl); err != nil {
			t.Fatal(err)
		}
		redistest.After(t, repairDelay, func() bool { return s[2].Get(key) == locktest.Shared },
			"the server has the share")
		s[0].Link.SetDelay(time.Second)
		time.Sleep(ms)
		takes(t, 2*ms, "a second reader", b.LockContext)
		locktest.MustUnlock(t, b)
		locktest.MustUnlock(t, a)
	})
}
