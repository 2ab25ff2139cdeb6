package lock

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/warlock-go/warlock/internal/lease"
)

func (c caller) do(ctx context.Context, mode Mode, fn func(context.Context) error) error {
	c.scope = scoped
	h, err := c.lockContext(ctx, mode)
	if err != nil {
		return err
	}
	return h.run(ctx, fn)
}

func (c caller) tryDo(ctx context.Context, m Mode, fn func(context.Context) error) (bool, error) {
	c.scope = scoped
	h, err := c.tryLock(ctx, m)
	if h == nil {
		return false, err
	}
	return true, h.run(ctx, fn)
}

// run calls fn, and then unlocks. If fn has unlocked h and locked again, as sync.Cond.Wait
// does, it ends the current hold instead of h.
func (h *Hold) run(ctx context.Context, fn func(context.Context) error) error {
	unlock := func(ctx context.Context) error { return h.unlock(ctx, unlockTimeout) }
	return newSection(ctx, []*Hold{h}, h).run(fn, unlock)
}

// RunHolding runs fn with a context that is canceled when any of the holds ends.
// Then it calls unlock, even if fn panics. It joins a lost lease to fn's error,
// and logs other errors of unlock.
func RunHolding(ctx context.Context, holds []*Hold, fn, unlock func(context.Context) error) error {
	return newSection(ctx, holds, nil).run(fn, unlock)
}

func (s *section) run(fn, unlock func(context.Context) error) (err error) {
	ctx, cancel := context.WithCancelCause(s)
	end := func(cause error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.endLocked(cause)
		cancel(cause)
	}
	bindings := make([]*lease.Binding, len(s.holds))
	for i, h := range s.holds {
		h.exposed.Store(true)
		bindings[i] = h.bind(end)
		if bindings[i] == nil {
			end(context.Cause(h.Context()))
		}
	}
	if s.outer != nil {
		defer s.followOuter()()
	}
	defer func() {
		for i, h := range s.holds {
			h.grant.lease.Unbind(bindings[i])
		}
		canceledByLoss := errors.Is(context.Cause(ctx), ErrLeaseLost) || s.hasReportedLoss()
		end(context.Canceled)
		s.returned.Store(true)
		ended := unlockHolds(context.WithoutCancel(s), s.holds, unlock)
		switch {
		case errors.Is(ended, ErrLeaseLost) && canceledByLoss && err != nil && onlyCanceled(err):
			err = fmt.Errorf("%w (the function was canceled: %v)", ended, err)
		case ended != nil:
			err = errors.Join(err, ended)
		}
	}()
	return fn(ctx)
}

// unlockHolds calls unlock. It returns an error if a lease was lost or a lock was not held, and
// logs any other.
func unlockHolds(ctx context.Context, holds []*Hold, unlock func(context.Context) error) error {
	// If fn has unlocked and locked again, unlock sees only the new lease.
	var lost error
	for _, h := range holds {
		lost = cmp.Or(lost, h.loss())
	}
	switch err := unlock(ctx); {
	case errors.Is(err, ErrLeaseLost):
		return err
	case errors.Is(err, ErrNotHeld):
		return errors.Join(lost, err)
	case err != nil:
		holds[0].grant.reporter().releaseFailed("Do", err)
	}
	return lost
}

// onlyCanceled reports whether every leaf of err's tree is context.Canceled.
func onlyCanceled(err error) bool {
	switch e := err.(type) {
	case interface{ Unwrap() error }:
		return onlyCanceled(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, part := range e.Unwrap() {
			if !onlyCanceled(part) {
				return false
			}
		}
		return true
	}
	return err == context.Canceled
}
