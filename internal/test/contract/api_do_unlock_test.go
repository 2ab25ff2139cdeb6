package contract_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests, the function of a Do unlocks.

// A syncLocker is a locktest.Locker as a sync.Locker.
type syncLocker struct{ locker locktest.Locker }

func (l syncLocker) Lock()   { l.locker.Lock() }
func (l syncLocker) Unlock() { l.locker.Unlock() }

// doMethods returns the methods of f that run a function.
func doMethods(f locktest.Locker) []func(context.Context, func(context.Context) error) error {
	methods := []func(context.Context, func(context.Context) error) error{f.Do}
	if f.IsReader() {
		return methods
	}
	return append(methods, func(ctx context.Context, fn func(context.Context) error) error {
		ran, err := f.TryDo(ctx, fn)
		if !ran {
			return errors.Join(err, errors.New("fn did not run"))
		}
		return err
	})
}

// Cond.Wait unlocks and locks again, so Do has to unlock another lease than the one it took.
func TestPromiseDoUnlocksAfterCondWait(t *testing.T) {
	for name, opts := range map[string][]warlock.Option{
		"released": nil, "retained": {warlock.WithRetention(time.Second)},
	} {
		t.Run(name, func(t *testing.T) {
			writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				f := newLocker(s.Client(), locktest.LongTTL, opts...)
				for range 3 { // a lock is retained from its second use
					for _, do := range doMethods(f) {
						testCondWaitInDo(t, f, do)
					}
				}
				mustMatch(t, f.Yield(t.Context()), nil)
				f.AssertUnused(t)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

func testCondWaitInDo(
	t *testing.T, f locktest.Locker, do func(context.Context, func(context.Context) error) error,
) {
	cond := sync.NewCond(syncLocker{f})
	call := locktest.Begin(t, func(ctx context.Context) error {
		return do(ctx, func(ctx context.Context) error {
			cond.Wait()
			<-ctx.Done()
			if f.Lease() == warlock.LeaseFrom(ctx) || f.Lease().Context().Err() != nil {
				t.Error("the lock has no new lease after Wait")
			}
			return nil
		})
	})
	f.Lock()
	cond.Signal()
	f.Unlock()
	call.Succeeds()
	if f.Lease() != nil {
		t.Error("the lock is held after Do has returned")
	}
}

// The unlock in fn can only log that the lock was gone, so Do reports it.
func TestDoReportsALossThatAnInnerUnlockFinds(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), locktest.LongTTL)
		err := f.Do(t.Context(), func(context.Context) error {
			s.Do("FLUSHDB")
			f.Unlock()
			f.Lock()
			return nil
		})
		mustMatch(t, err, warlock.ErrLeaseLost)
		locktest.AssertOnlyFences(t, s)
	})
}

// Do reports the loss of either lease.
func TestDoReportsALossAroundCondWait(t *testing.T) {
	for _, lose := range []string{"before", "after"} {
		t.Run(lose, func(t *testing.T) {
			writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				f := newLocker(s.Client(), heldTTL)
				err := f.Do(t.Context(), func(context.Context) error {
					if lose == "after" {
						f.Unlock()
						f.Lock()
					}
					s.Do("FLUSHDB")
					<-f.Lease().Context().Done()
					if lose == "before" {
						f.Unlock()
						f.Lock()
					}
					return nil
				})
				mustMatch(t, err, warlock.ErrLeaseLost)
				f.AssertUnused(t)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

func TestReleaseDoesNotTakeThePermitOfDo(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem := newSemaphore(s, 1)
		mustMatch(t, sem.Do(t.Context(), func(ctx context.Context) error {
			mustMatch(t, sem.ReleaseContext(ctx), warlock.ErrNotHeld)
			return ctx.Err()
		}), nil)
		locktest.AssertOnlyFences(t, s)
	})
}

// A function that unlocks early must not cost the next Do its lock, whether that has
// asked Redis or has found it retained.
func TestDoDoesNotUnlockAnotherDo(t *testing.T) {
	eachWriter(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), locktest.LongTTL, warlock.WithRetention(time.Second))
		for range 3 { // a lock is retained from its second use
			for _, do := range doMethods(f) {
				finish := make(chan struct{})
				second := make(chan error, 1)
				err := f.Do(t.Context(), func(context.Context) error {
					f.Unlock()
					go func() {
						second <- do(t.Context(), func(ctx context.Context) error {
							<-finish
							return ctx.Err()
						})
					}()
					s.WaitIdle()
					return nil
				})
				close(finish)
				mustMatch(t, err, warlock.ErrNotHeld)
				mustMatch(t, <-second, nil)
			}
		}
		mustMatch(t, f.Yield(t.Context()), nil)
	})
}

// The same holds for a LockAll, whether it has found the ID free or has waited for it.
func TestDoDoesNotUnlockALockAll(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.LongTTL)
		var unlockAll func()
		lockAll := func(ctx context.Context) (err error) {
			unlockAll, err = k.LockAll(ctx, locktest.ID)
			return err
		}
		free := func(context.Context) error {
			k.Unlock(locktest.ID)
			return lockAll(t.Context())
		}
		awaited := func(context.Context) error {
			done := goCall(t.Context(), lockAll)
			s.WaitIdle()
			k.Unlock(locktest.ID)
			return <-done
		}
		for _, fn := range []func(context.Context) error{free, awaited} {
			if err := k.Do(t.Context(), locktest.ID, fn); !errors.Is(err, warlock.ErrNotHeld) {
				t.Fatalf("Do returned %v, want ErrNotHeld", err)
			}
			unlockAll() // panics if Do has unlocked the ID
		}
	})
}
