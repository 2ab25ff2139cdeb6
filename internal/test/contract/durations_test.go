package contract_test

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	year    = 365 * 24 * time.Hour
	longest = time.Duration(math.MaxInt64)
)

func TestLongestTTL(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		f := newLocker(client, year)
		l := locktest.MustLock(t, f)
		if left, key := time.Until(l.Deadline()), s.TTL(locktest.Key); left != year-lease.Margin(year) ||
			key != year {
			t.Errorf("the lease ends in %v, and the key expires in %v", left, key)
		}
		for _, ttl := range []time.Duration{year + 1, longest} {
			locktest.Contains(t, locktest.PanicText(func() { newLocker(client, ttl) }),
				"warlock: ", `"invoice:`, ttl.String(), "maximum is 8760h0m0s", "a year", "renewed")
			for _, err := range []error{
				l.Extend(t.Context(), ttl), warlock.Extend(t.Context(), client, locktest.Key, l.ID(), ttl),
			} {
				locktest.Contains(t, fmt.Sprint(err), `"invoice:42"`, "maximum is 8760h0m0s")
			}
		}
		if err := l.Extend(t.Context(), year); err != nil {
			t.Errorf("Extend by a year: %v", err)
		}
		locktest.MustUnlock(t, f)
		locktest.AssertOnlyFences(t, s)
	})
}

// WithMaxHold with the largest Duration means no limit.
func TestLongestMaxHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 9 * time.Second
		m := locktest.NewMutex(s, ttl, warlock.WithMaxHold(longest))
		renewals(t, s, locktest.Lock(t, m), ttl, 10)
		locktest.Unlock(t, m)

		rw := locktest.NewRW(s, ttl, warlock.WithMaxHold(longest))
		l := locktest.RLock(t, rw)
		for range 2 {
			renewals(t, s, l, ttl, 5)
			locktest.RLock(t, rw) // another reader may still join
			locktest.RUnlock(t, rw)
		}
		if err := l.Context().Err(); err != nil || rw.RLease() != l {
			t.Errorf("the lease has ended: %v", err)
		}
		locktest.RUnlock(t, rw)
		locktest.AssertOnlyFences(t, s)
	})
}
