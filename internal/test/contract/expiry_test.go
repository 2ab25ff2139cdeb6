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

const expiringTTL = 2 * time.Second

// eachBackend runs test with single-server mutexes and with quorum mutexes.
// Their leases last for expiringTTL and are not renewed.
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

// A Mutex that is locked and dropped is garbage collected after it expires.
func TestPromiseExpiredMutexIsCollected(t *testing.T) {
	eachBackend(t, func(t *testing.T, newMutex func() *warlock.Mutex) {
		m, other := newMutex(), newMutex() // other keeps the per-client state alive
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

// An unlock long after the expiry reports the loss and does not affect the next holder.
func TestUnlockLongAfterTheExpiry(t *testing.T) {
	eachBackend(t, func(t *testing.T, newMutex func() *warlock.Mutex) {
		m, successor := newMutex(), newMutex()
		m.Lock()
		time.Sleep(time.Minute)
		successor.Lock()
		if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext: %v, want ErrLeaseLost", err)
		}
		time.Sleep(expiringTTL / 2) // lets the background release finish
		locktest.Unlock(t, successor)
		locktest.LockOnce(t, m)
	})
}

// An expiry sends no notification, so a waiter retries when the holder's lease ends.
func TestWaiterRetriesAtExpiry(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewMutex(s, expiringTTL, warlock.WithoutRenewal()).Lock()
		ends := time.Now().Add(expiringTTL)
		locktest.LockOnce(t, locktest.NewMutex(s, locktest.LongTTL))
		if late := time.Since(ends); late != time.Millisecond { // keys expire 1 ms late
			t.Errorf("the waiter had the lock %v after the expiry", late)
		}
	})
}
