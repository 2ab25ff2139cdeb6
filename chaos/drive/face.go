package drive

import (
	"context"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

// permitFace returns the face of one permit of s, for one use. The face has
// only LockContext, TryLockContext, UnlockContext and Lease. Do holds the
// permit on a goroutine of its own: only Do tells a holder its lease.
func permitFace(s *warlock.Semaphore) locktest.Locker {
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
