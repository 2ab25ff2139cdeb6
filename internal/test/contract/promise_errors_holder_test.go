package contract_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests the lock changes hands after a waiter was last refused.

// A waiter's last refusal names a holder of its own client, which has since released the lock.
func TestBusyErrorNamesNoHolderThatHasLeft(t *testing.T) {
	for _, byID := range []bool{false, true} {
		t.Run(fmt.Sprint("by ID ", byID), func(t *testing.T) {
			eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
				client := s.Client()
				own, lock := mustAcquire(t, client), newLock(client).lock
				next := locktest.Begin(t, locktest.NewMutex(s, locktest.LongTTL).LockContext)
				locktest.Begin(t, lock)
				var busy warlock.BusyError
				if err := callWithin(farTrip, lock); !errors.As(err, &busy) || busy.Holder != own.ID() {
					t.Errorf("%v, want the holder %s", err, own.ID())
				}
				if byID {
					mustMatch(t, warlock.Release(t.Context(), client, locktest.Key, own.ID()), nil)
				} else {
					wantRelease(t, own, nil)
				}
				next.Succeeds()
				err := callWithin(farTrip, lock)
				if !errors.As(err, &busy) || busy != (warlock.BusyError{Key: locktest.Key}) {
					t.Errorf("%v, want a BusyError without a holder", err)
				}
				locktest.Contains(t, fmt.Sprint(err), "its current holder is unknown")
			})
		})
	}
}

// A reader waits behind a writer of its RWMutex, which waits for a reader that was just granted.
func TestBusyErrorNamesANewReader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		rw := warlock.NewRWMutex(client, locktest.Key, time.Minute, warlock.WithOwner("rw"))
		l := lineUp(t, s, rw.RLockContext)
		locktest.Begin(t, rw.LockContext)
		late := locktest.Go(func() error { return callWithin(farTrip, rw.RLockContext) })
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) { time.Sleep(farTrip) }))
		l.unlockAt(farTrip / 2)
		locktest.Contains(t, fmt.Sprint(<-late), "held by rw")
	})
}

// A holder has not left while its minimum hold lasts.
func TestBusyErrorNamesAMinimumHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		own := mustAcquire(t, client, warlock.WithMinHold(time.Hour), warlock.WithOwner("cron"))
		wait := locktest.Go(func() error { return callWithin(farTrip, useAcquire(client).once) })
		s.WaitIdle()
		wantRelease(t, own, nil)
		locktest.Contains(t, fmt.Sprint(<-wait), "held by cron")
	})
}

// A permit that was granted shows that the writer that refused the other requests has left.
func TestBusyErrorNamesNoWriterBesideAPermit(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem := warlock.NewSemaphore(s.Client(), locktest.Key, 2, time.Minute, warlock.WithOwner("sem"))
		l := lineUp(t, s, sem.Acquire)
		locktest.Begin(t, sem.Acquire)
		l.unlockAt(farTrip)
		l.first.Succeeds()
		locktest.Contains(t, fmt.Sprint(callWithin(farTrip, sem.Acquire)), "held by sem")
	})
}
