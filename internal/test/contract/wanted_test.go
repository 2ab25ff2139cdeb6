package contract_test

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// A holder learns at once that a goroutine of its process waits, and by its next renewal
// that another process does. TryLock does not count as waiting.
func TestWanted(t *testing.T) {
	const ttl = 3 * time.Second
	eachOfThese(t, facesAndPermit(), func(
		t *testing.T, s *redistest.Server, newFace locktest.NewFace,
	) {
		f := newFace(s.Client(), ttl)
		others := map[time.Duration]locktest.Face{
			ttl/3 + batchDelay: locktest.Faces["Mutex"](s.Client(), ttl),
		}
		if f.TryDo != nil { // an exclusive lock, for any number of goroutines
			others[0] = f
		}
		for limit, other := range others {
			l := locktest.LockFace(t, f)
			wanted := l.Wanted()
			if other.TryLock() || isClosed(wanted) {
				t.Error("TryLock succeeded, or notified the holder")
			}
			waiter := locktest.Begin(t, other.LockContext)
			locktest.WaitBy(t, limit, wanted, "the holder is notified")
			if !isClosed(l.Wanted()) {
				t.Error("a second call of Wanted returned an open channel")
			}
			locktest.UnlockFace(t, f)
			waiter.Succeeds()
			if isClosed(other.Lease().Wanted()) {
				t.Error("the next holder was notified of its own wait")
			}
			locktest.UnlockFace(t, other)
		}
	})
}

// Without renewals, a holder does not learn that another process waits.
func TestWantedWithoutRenewal(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		wanted := locktest.Lock(t, locktest.NewMutex(s, crashTTL, warlock.WithoutRenewal())).Wanted()
		succeedsAtExpiry(t, locktest.Begin(t, locktest.NewMutex(s, locktest.Long).LockContext))
		if isClosed(wanted) {
			t.Error("the holder was notified")
		}
	})
}

// The holder of a retained lock is subscribed, so it is notified at once.
func TestWantedOfARetainedLock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.Long, warlock.WithRetention(time.Minute))
		for range 3 {
			locktest.LockOnce(t, m)
			s.Settle()
		}
		if s.Get(locktest.Key) == "" {
			t.Fatal("the lock is not retained")
		}
		wanted := locktest.Lock(t, m).Wanted()
		waiter := locktest.Begin(t, locktest.NewMutex(s, locktest.Long).LockContext)
		locktest.Wait(t, wanted, "the holder is notified")
		locktest.Unlock(t, m)
		waiter.Succeeds()
	})
}
