package quorum_test

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tests of renewals, and of the repair of servers that lack the lease.

// Every renewal times out, as it does behind a full pool, but runs before the lease's deadline.
func TestLateRenewalNeedsAMajority(t *testing.T) {
	for late := 1; late <= 2; late++ {
		inBubble(t, func(t *testing.T, s servers) {
			p := s.process()
			m := p.mutex()
			for server := range s {
				p.intercept(server, func(cmd redis.Cmder) bool {
					if !redistest.IsRenewal(cmd) {
						return true
					}
					time.Sleep(1200 * ms)
					return server < late
				})
			}
			lease := lock(t, m)
			want := lease.Deadline()
			if late == 2 {
				want = want.Add(ttl / 3) // from when the renewal was sent
			}
			time.Sleep(ttl/3 + 1300*ms)
			if off := lease.Deadline().Sub(want); off != 0 {
				t.Errorf("%d servers renewed the lease late, and its deadline is off by %v", late, off)
			}
			time.Sleep(2 * ttl)
			if cause := context.Cause(lease.Context()); (cause == nil) != (late == 2) {
				t.Errorf("%d servers renew the lease late, and it has ended with %v", late, cause)
			}
			m.Unlock()
			time.Sleep(ttl)
		})
	}
}

// Once a server has replied "not held", a majority may depend on a repair.
func TestLateRenewalDoesNotCountAfterARefusal(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		m := p.mutex()
		for server := range 2 {
			p.delay(server, redistest.IsRenewal, 1200*ms)
		}
		lease := lock(t, m)
		want := lease.Deadline()
		s[2].Do("SET", key, "other", "PX", ttl.Milliseconds())
		time.Sleep(ttl/3 + 1300*ms)
		if off := lease.Deadline().Sub(want); off != 0 {
			t.Errorf("the deadline has moved by %v", off)
		}
		m.Unlock()
		time.Sleep(ttl)
	})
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
