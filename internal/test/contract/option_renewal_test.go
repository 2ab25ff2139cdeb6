package contract_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestLeaseIsRenewedUntilUnlock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 9 * time.Second
		m := locktest.NewMutex(s, ttl)
		l := locktest.Lock(t, m)
		renewals(t, s, l, ttl, 7)
		if s.Get(locktest.Key) != l.ID() || l.Context().Err() != nil {
			t.Error("the lease was lost")
		}
		locktest.Unlock(t, m)
		locktest.AssertOnlyFences(t, s)

		time.Sleep(ttl + 2*time.Minute + time.Millisecond) // the fence key's lifetime
		if keys := s.Keys(); len(keys) != 0 {
			t.Errorf("keys never expired: %q", keys)
		}
	})
}

// renewals advances virtual time through n renewals. It fails the test unless
// each is on time and resets the key and l to the full TTL.
func renewals(t *testing.T, s *redistest.Server, l *warlock.Lease, ttl time.Duration, n int) {
	t.Helper()
	for range n {
		time.Sleep(ttl / 3)
		synctest.Wait() // for the renewal's reply
		deadline := time.Until(l.Deadline())
		if left := s.TTL(locktest.Key); left != ttl || deadline != ttl-lease.Margin(ttl) {
			t.Fatalf("the key's TTL is %v, and the deadline is in %v", left, deadline)
		}
	}
}

// assertEndsAtDeadline checks that l is lost exactly at its deadline, in virtual time.
func assertEndsAtDeadline(t *testing.T, l *warlock.Lease) {
	t.Helper()
	locktest.WaitExactly(t, time.Until(l.Deadline()), l.Context().Done(), "the lease ends")
	mustMatch(t, context.Cause(l.Context()), warlock.ErrLeaseLost)
}

// WithMaxHold does not turn renewal on again.
func TestWithoutRenewal(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, 9*time.Second,
			warlock.WithoutRenewal(), warlock.WithMaxHold(time.Hour))
		l := locktest.Lock(t, m)
		time.Sleep(8 * time.Second)
		if err := l.Context().Err(); err != nil || s.TTL(locktest.Key) != time.Second {
			t.Errorf("after 8 s of 9: %v; the key's TTL is %v", err, s.TTL(locktest.Key))
		}
		assertEndsAtDeadline(t, l)
		mustMatch(t, m.UnlockContext(t.Context()), warlock.ErrLeaseLost)
		locktest.AssertOnlyFences(t, s)
	})
}

func TestWithMaxHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 9 * time.Second
		l := locktest.Lock(t, locktest.NewMutex(s, ttl, warlock.WithMaxHold(10*time.Second)))
		renewals(t, s, l, ttl, 3) // at 3, 6 and 9 s
		assertEndsAtDeadline(t, l)
		if left := s.TTL(locktest.Key); left != lease.Margin(ttl) {
			t.Errorf("the key outlives the lease by %v, want %v", left, lease.Margin(ttl))
		}
		time.Sleep(lease.Margin(ttl) + time.Millisecond)
		if !locktest.NewMutex(s, ttl).TryLock() {
			t.Error("the lock is not free one TTL after the last renewal")
		}
	})
}
