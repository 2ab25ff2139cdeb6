package contract_test

import (
	"errors"
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of locks that expire, and that no holder unlocks in time.

const expiringTTL = 2 * time.Second

// eachBackend runs a test with the mutexes of one server, and with those of a
// quorum. Their leases last for expiringTTL, and are not renewed.
func eachBackend(t *testing.T, test func(t *testing.T, newMutex func() *warlock.Mutex)) {
	t.Run("server", func(t *testing.T) {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := s.Client()
			test(t, func() *warlock.Mutex {
				return warlock.NewMutex(client, locktest.Key, expiringTTL, warlock.WithoutRenewal())
			})
		})
	})
	t.Run("quorum", func(t *testing.T) {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			clients := []redis.UniversalClient{
				s.Client(), redistest.StartInBubble(t).Client(), redistest.StartInBubble(t).Client(),
			}
			test(t, func() *warlock.Mutex {
				return warlock.NewQuorumMutex(clients, locktest.Key, expiringTTL,
					warlock.WithoutRenewal(), warlock.QuorumPersistent())
			})
		})
	})
}

// Promise: nothing is left. A client keeps nothing of a Mutex that its program
// has locked and dropped.
func TestPromiseNothingIsLeftOfALockThatExpires(t *testing.T) {
	eachBackend(t, func(t *testing.T, newMutex func() *warlock.Mutex) {
		m, other := newMutex(), newMutex() // other keeps alive what the locks of a client share
		m.Lock()
		dropped := weak.Make(m)
		time.Sleep(time.Minute)
		runtime.GC()
		if dropped.Value() != nil {
			t.Error("the Mutex is still in memory")
		}
		locktest.LockOnce(t, other)
	})
}

// An unlock long after the expiry reports the loss, and leaves the successor alone.
func TestUnlockLongAfterTheExpiry(t *testing.T) {
	eachBackend(t, func(t *testing.T, newMutex func() *warlock.Mutex) {
		m, successor := newMutex(), newMutex()
		m.Lock()
		time.Sleep(time.Minute)
		successor.Lock()
		if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext: %v, want ErrLeaseLost", err)
		}
		time.Sleep(expiringTTL / 2) // the release in the background is done
		locktest.Unlock(t, successor)
		locktest.LockOnce(t, m)
	})
}

// No message tells of an expiry. So a waiter's pause ends with the holder's lease.
func TestWaiterAsksWhenTheLeaseEnds(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewMutex(s, expiringTTL, warlock.WithoutRenewal()).Lock()
		ends := time.Now().Add(expiringTTL)
		locktest.LockOnce(t, locktest.NewMutex(s, locktest.LongTTL))
		if late := time.Since(ends); late != time.Millisecond { // Redis expires a key just after its time
			t.Errorf("the waiter had the lock %v after the expiry", late)
		}
	})
}
