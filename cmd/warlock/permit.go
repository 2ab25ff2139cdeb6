package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"

	"github.com/warlock-go/warlock"
)

// A limit is the value of --max: how many permits a semaphore has. 0: the flag is not given.
type limit int

// Set implements pflag.Value.
func (l *limit) Set(text string) error {
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil || n < 1 {
		return fmt.Errorf("use a whole number from 1 to %d", math.MaxInt32)
	}
	*l = limit(n)
	return nil
}

// String implements pflag.Value.
func (l *limit) String() string { return strconv.Itoa(int(*l)) }

// Type implements pflag.Value.
func (l *limit) Type() string { return "N" }

// A permit is one of a semaphore. It is taken and released as a lock is.
type permit struct {
	semaphore *warlock.Semaphore
	lease     *warlock.Lease // of the permit; nil: it was never taken
	release   chan struct{}  // closed when the permit is to be released
	done      chan error     // gets what came of the permit, once it is not held
	unclear   error          // of a release that Redis did not confirm
}

// Observe implements warlock.Observer. Semaphore.Do logs this error, and does not return it.
func (p *permit) Observe(_ context.Context, e warlock.Event) {
	if e.Kind == warlock.EventReleased {
		p.unclear = e.Err
	}
}

// LockContext takes the permit.
func (p *permit) LockContext(ctx context.Context) error {
	_, err := p.take(ctx, func(ctx context.Context, hold func(context.Context) error) (bool, error) {
		return true, p.semaphore.Do(ctx, hold)
	})
	return err
}

// TryLockContext tries once to take the permit.
func (p *permit) TryLockContext(ctx context.Context) (bool, error) {
	return p.take(ctx, p.semaphore.TryDo)
}

// take has do take the permit, and hold it until UnlockContext. It reports whether the permit
// is held.
func (p *permit) take(
	ctx context.Context, do func(context.Context, func(context.Context) error) (bool, error),
) (bool, error) {
	waiting, end := context.WithCancelCause(context.WithoutCancel(ctx)) // ctx may end before the release
	stop := context.AfterFunc(ctx, func() { end(context.Cause(ctx)) })
	defer stop()
	p.release, p.done = make(chan struct{}), make(chan error, 1)
	taken := make(chan *warlock.Lease, 1)
	go func() {
		defer end(nil)
		_, err := do(waiting, func(ctx context.Context) error {
			taken <- warlock.LeaseFrom(ctx)
			<-p.release
			return nil
		})
		p.done <- err
	}()
	select {
	case p.lease = <-taken:
		return true, nil
	case err := <-p.done:
		var busy warlock.BusyError // context.Canceled stands before it, and means nothing to a user
		if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, warlock.ErrUnavailable) &&
			errors.As(err, &busy) {
			err = noPermit(busy)
		}
		return false, err
	}
}

// noPermit returns the error for a permit that was not to be had.
func noPermit(busy warlock.BusyError) error {
	return fmt.Errorf("%w (acquire %s): %w", warlock.ErrNotAcquired, strconv.Quote(busy.Key), busy)
}

// Lease returns the lease of the permit.
func (p *permit) Lease() *warlock.Lease { return p.lease }

// UnlockContext releases the permit. It waits for Redis as long as for a lock's release.
func (p *permit) UnlockContext(context.Context) error {
	close(p.release)
	if err := <-p.done; err != nil {
		return err
	}
	return p.unclear
}

// checkMax returns an error about a flag that has no meaning for a semaphore.
func (r *runner) checkMax() error {
	switch {
	case r.max == 0:
		return nil
	case r.shared:
		return errors.New("--max N already lets N hold the semaphore at once: leave out --shared")
	case r.minHold > 0:
		return errors.New("--min-hold is for locks, and a permit is free when the command has ended: " +
			"leave out --min-hold, or --max")
	}
	return nil
}
