package contract_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestUnlockOfUnlocked(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), locktest.LongTTL)
		for range 2 {
			locktest.Contains(t, locktest.PanicText(f.Unlock), f.UnlockPanicText(), `"invoice:42"`)
			if err := f.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrNotHeld) {
				t.Errorf("UnlockContext of an unlocked lock: %v", err)
			}
			locktest.MustLock(t, f)
			locktest.MustUnlock(t, f)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// Another Mutex with the same key does not hold the lock, and the panic says so.
func TestUnlockOfAnotherLockWithTheSameKey(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		first, second := newLocker(client, locktest.LongTTL), newLocker(client, locktest.LongTTL)
		first.Lock()
		locktest.Contains(t, locktest.PanicText(second.Unlock), "another mutex with the same key")
		locktest.MustUnlock(t, first)
	})
}

// Holding a lock does not permit an unlock in the other mode or of another ID.
func TestUnlockWrongModeOrID(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for name, kind := range locktest.Kinds {
			p := kind(s.Client(), locktest.LongTTL)
			writes, reads := p.Lock(locktest.ID)
			other, _ := p.Lock("43")
			locktest.MustLock(t, writes)
			locktest.Contains(t, locktest.PanicText(other.Unlock), "unlocked mutex", `"invoice:43"`)
			if !reads.Exists() {
				locktest.MustUnlock(t, writes)
				continue
			}
			if writes.Lease() == nil || reads.Lease() != nil {
				t.Errorf("%s: want a write lease and no read lease", name)
			}
			locktest.Contains(t, locktest.PanicText(reads.Unlock), "use Unlock", `"invoice:42"`)
			if err := reads.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrNotHeld) {
				t.Errorf("%s: read unlock without a reader: %v", name, err)
			}
			locktest.MustUnlock(t, writes)
			locktest.MustLock(t, reads)
			if reads.Lease() == nil || writes.Lease() != nil {
				t.Errorf("%s: want a read lease and no write lease", name)
			}
			locktest.Contains(t, locktest.PanicText(writes.Unlock), "use RUnlock", `"invoice:42"`)
			locktest.MustUnlock(t, reads)
			locktest.MustLock(t, writes) // still usable after the panics
			locktest.MustUnlock(t, writes)
			p.AssertUnused(t)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

func TestUnlockWithCanceledContext(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), locktest.LongTTL)
		f.Lock()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := f.UnlockContext(ctx); err != nil {
			t.Errorf("UnlockContext: %v", err)
		}
		f.AssertUnused(t)
		locktest.AssertOnlyFences(t, s)
	})
}

func TestUnlockAfterExpiryKeepsNextHolder(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		late, next := newLocker(s.Client(), locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		before := locktest.MustLock(t, late)
		s.Expire(locktest.Key)
		after := locktest.Lock(t, next)
		if after.Fence() <= before.Fence() {
			t.Errorf("the successor's token %d is not above %d", after.Fence(), before.Fence())
		}
		err := late.UnlockContext(t.Context())
		if !errors.Is(err, warlock.ErrLeaseLost) {
			t.Fatalf("UnlockContext after the expiry: %v", err)
		}
		locktest.Contains(t, err.Error(), `"invoice:42"`)
		if got := s.Get(locktest.Key); got != after.ID() {
			t.Errorf("the key holds %q, want the successor's ID", got)
		}
		locktest.Unlock(t, next)

		locktest.MustLock(t, late)
		s.Expire(locktest.Key)
		late.Unlock() // does not panic
		locktest.MustLock(t, late)
	})
}

// An unlock works whatever its context is, because the lock would otherwise be renewed for ever.
func TestUnlockWithNilContext(t *testing.T) {
	var none context.Context
	eachLockerIn(t, lockersAndPermit(), func(t *testing.T, s *redistest.Server, n locktest.NewLocker) {
		f := n(s.Client(), locktest.LongTTL)
		if ok, err := f.TryLockContext(t.Context()); !ok {
			t.Fatalf("TryLockContext = false, %v", err)
		}
		mustMatch(t, f.UnlockContext(none), nil)
		locktest.AssertOnlyFences(t, s)
	})
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), locktest.LongTTL, warlock.WithRetention(time.Hour))
		for s.Get(locktest.Key) == "" {
			f.Lock()
			s.WaitIdle()
			f.Unlock()
		}
		mustMatch(t, f.Yield(none), nil)
		locktest.AssertOnlyFences(t, s)
	})
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		client := s.Client()
		l := mustAcquire(t, client, mode...)
		for _, err := range []error{
			l.Extend(none, time.Hour),
			warlock.Extend(none, client, locktest.Key, l.ID(), time.Hour),
			warlock.Release(none, client, locktest.Key, l.ID()),
		} {
			locktest.Contains(t, fmt.Sprint(err), "nil Context")
		}
		mustMatch(t, l.Release(none), nil)
		locktest.AssertOnlyFences(t, s)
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

// A renewal that reaches Redis after the release does not re-create the key.
func TestRenewalRacingUnlock(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		const ttl = 3 * time.Second
		f, sent, arrive := newLocker(s.Client(), ttl), make(chan struct{}), make(chan struct{})
		locktest.MustLock(t, f)
		s.Link.InjectFaults(func(n int) redistest.Fault {
			if n == 1 {
				close(sent)
				<-arrive
			}
			return redistest.NoFault
		})
		locktest.WaitWithin(t, ttl/3+batchDelay, sent, "the renewal is sent")
		locktest.MustUnlock(t, f)
		close(arrive)
		locktest.AssertOnlyFences(t, s)
	})
}
