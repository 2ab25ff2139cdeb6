package contract_test

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A lock released by a multi-key script is handed to its waiter at once.
func TestMultiKeyReleaseHandsOff(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		k := warlock.NewKeyed(s.Client(), "k:", time.Minute)
		waiter, acquired := warlock.NewMutex(s.Client(), "k:a", time.Minute), make(chan time.Time, 1)
		lockAllOf(t, k, []string{"a", "b"})() // the first batch is never merged
		err := k.DoAll(t.Context(), []string{"a", "b"}, func(context.Context) error {
			go func() {
				waiter.Lock()
				defer waiter.Unlock()
				acquired <- time.Now()
			}()
			time.Sleep(time.Second)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		released := time.Now()
		if took := (<-acquired).Sub(released); took != 0 {
			t.Errorf("the waiter got the lock %v after the release, want at once", took)
		}
		s.WaitIdle()
	})
}

// A multi-key renewal does not extend another holder's key. Renewals are spread
// over part of the TTL, so it takes many locks and a short TTL to batch them.
func TestMultiKeyRenewalChecksTheHolder(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		k := warlock.NewKeyed(s.Client(), "k:", 300*time.Millisecond)
		var ids []string
		for i := range 64 {
			ids = append(ids, strconv.Itoa(i))
		}
		err := k.DoAll(t.Context(), ids, func(context.Context) error {
			time.Sleep(150 * time.Millisecond) // the first renewals are not merged
			for _, id := range ids {
				s.Do("SET", "k:"+id, "another", "PX", 200)
			}
			time.Sleep(150 * time.Millisecond) // renewals are due after a third of the TTL
			for _, id := range ids {
				if left := s.TTL("k:" + id); left != 50*time.Millisecond {
					t.Errorf("the other holder's key k:%s expires in %v, want 50ms", id, left)
				}
			}
			return nil
		})
		if !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("DoAll: %v, want ErrLeaseLost", err)
		}
	})
}

// tripsOfLockAll locks and unlocks ids, and returns the round trips of each step.
func tripsOfLockAll(
	t *testing.T, k *warlock.Keyed, trips *atomic.Int64, ids []string,
) (locked, unlocked int64) {
	t.Helper()
	trips.Store(0)
	unlock := lockAllOf(t, k, ids)
	locked = trips.Swap(0)
	if k.Len() != len(ids) {
		t.Fatalf("%d of %d IDs are locked", k.Len(), len(ids))
	}
	unlock()
	return locked, trips.Load()
}

// The multi-key script skips IDs that are new, so the client seldom tries it for them.
func TestNewIDsRarelyTakeTwoRoundTrips(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL)
		trips, ids := locktest.CountTrips(client), numberedIDs(3*(2+64))
		var locking, unlocking int64
		for call := range 2 + 64 {
			locked, unlocked := tripsOfLockAll(t, k, trips, ids[3*call:][:3])
			if call >= 2 { // connected, and the scripts are loaded
				locking, unlocking = locking+locked, unlocking+unlocked
			}
		}
		if locking != 64+64/16 || unlocking != 64 {
			t.Errorf("64 calls took %d round trips to lock and %d to unlock, want 68 and 64",
				locking, unlocking)
		}
	})
}
