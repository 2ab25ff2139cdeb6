package contract_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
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

// A deadline on a busy lock matches ErrNotAcquired, even if the lock arrives just then. A
// cancellation does not, nor does a deadline that has left no time to ask.
func TestDeadlineOnABusyLock(t *testing.T) {
	eachLockerIn(t, lockersAndPermit(), func(
		t *testing.T, s *redistest.Server, newLocker locktest.NewLocker,
	) {
		f, holder := newLocker(s.Client(), locktest.LongTTL), mutexOf(s.Client())
		wantOnly(t, f.LockContext(deadlineIn(t, 0)), context.DeadlineExceeded)
		holder.Lock()
		wantOnly(t, f.LockContext(canceledIn(t, time.Second)), context.Canceled)
		err := f.LockContext(deadlineIn(t, time.Second))
		wantOnly(t, err, context.DeadlineExceeded, warlock.ErrNotAcquired)
		time.AfterFunc(time.Second, holder.Unlock)
		if err := f.LockContext(deadlineIn(t, time.Second)); err != nil {
			wantOnly(t, err, context.DeadlineExceeded, warlock.ErrNotAcquired)
		} else {
			f.Unlock()
		}
	})
}

// The error of a call that has waited for its own caller says so, however deeply it is nested.
func TestErrorSaysNotReentrant(t *testing.T) {
	const hint = "not reentrant"
	eachDo(t, func(t *testing.T, s *redistest.Server, do doCall) {
		k := locktest.NewKeyed(s, locktest.LongTTL)
		mustMatch(t, do(t.Context(), func(ctx context.Context) error {
			return k.Do(ctx, "other", func(ctx context.Context) error {
				for _, view := range []*warlock.Keyed{k.WithMaxWait(0), k.WithMaxWait(time.Second)} {
					for _, id := range []string{"other", locktest.ID} {
						for _, err := range []error{
							view.Do(ctx, id, noWork), view.DoAll(ctx, []string{"0", id}, noWork),
						} {
							wantOnly(t, err, warlock.ErrNotAcquired)
							locktest.Contains(t, err.Error(), hint)
						}
						if err := view.Do(t.Context(), id, noWork); strings.Contains(err.Error(), hint) {
							t.Errorf("another caller got %v", err)
						}
					}
				}
				return nil
			})
		}), nil)
	})
}

// A reader is told of a waiting writer, wherever the three of them are.
func TestErrorNamesAWaitingWriter(t *testing.T) {
	const hint = "a writer is waiting"
	for _, processes := range [][3]int{{0, 0, 0}, {0, 0, 1}, {0, 1, 0}, {0, 1, 1}, {0, 1, 2}} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			rws := []*warlock.RWMutex{rwOf(s.Client()), rwOf(s.Client()), rwOf(s.Client())}
			holder, writer, reader := rws[processes[0]], rws[processes[1]], rws[processes[2]]
			holder.RLock()
			written := locktest.Go(func() error { return writer.Do(t.Context(), noWork) })
			time.Sleep(time.Second)
			for _, d := range []time.Duration{0, time.Second} {
				for _, err := range []error{
					reader.WithMaxWait(d).RDo(t.Context(), noWork),
					warlock.Do(t.Context(), s.Client(), locktest.Key, locktest.LongTTL, noWork,
						warlock.WithShared(), warlock.WithMaxWait(d)),
				} {
					if !strings.Contains(fmt.Sprint(err), hint) {
						t.Errorf("in processes %v, after %v: %v", processes, d, err)
					}
				}
				if err := reader.WithMaxWait(d).Do(t.Context(), noWork); strings.Contains(err.Error(), hint) {
					t.Errorf("in processes %v, a writer got %v", processes, err)
				}
			}
			holder.RUnlock()
			succeedsAtOnce(t, s, written, "the writer has the lock")
		})
	}
}
