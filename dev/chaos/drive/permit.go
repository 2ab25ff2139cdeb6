package drive

import (
	"context"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

// permitLocker returns a single-use Locker for one permit of s. It provides only
// LockContext, TryLockContext, UnlockContext and Lease. Only Do exposes a
// permit's lease, so the permit is held by a Do call on a separate goroutine.
func permitLocker(s *warlock.Semaphore) locktest.Locker {
	var lease *warlock.Lease
	held, release, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	hold := func(ctx context.Context) error {
		lease = warlock.LeaseFrom(ctx)
		close(held)
		<-release
		return nil
	}
	take := func(do func() error) (bool, error) {
		go func() { done <- do() }()
		select {
		case <-held:
			return true, nil
		case err := <-done:
			return false, err
		}
	}
	return locktest.Locker{
		LockContext: func(ctx context.Context) error {
			_, err := take(func() error { return s.Do(ctx, hold) })
			return err
		},
		TryLockContext: func(ctx context.Context) (bool, error) {
			return take(func() error {
				_, err := s.TryDo(ctx, hold)
				return err
			})
		},
		UnlockContext: func(context.Context) error {
			close(release)
			return <-done
		},
		Lease: func() *warlock.Lease { return lease },
	}
}
