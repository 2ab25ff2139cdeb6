package lock

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/warlock-go/warlock/internal/lease"
)

// A scope says who is meant to end a hold.
type scope uint8

const (
	unscoped scope = iota // any goroutine, by Unlock
	scoped                // the Do, TryDo, DoAll or LockAll that took it
)

// Do locks, runs fn, and unlocks.
func (l *Lock) Do(ctx context.Context, mode Mode, fn func(context.Context) error) error {
	return l.caller().do(ctx, mode, fn)
}

// TryDo is Do with a single attempt. It reports whether fn ran.
func (l *Lock) TryDo(ctx context.Context, mode Mode, fn func(context.Context) error) (bool, error) {
	return l.caller().tryDo(ctx, mode, fn)
}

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

// holdKey is the key of the innermost hold in a context. Its value is a *Hold or a hiddenHold.
type holdKey struct{}

// A hiddenHold is a hold that HoldFrom does not return. It also hides those of enclosing calls,
// whose tokens belong to other keys.
type hiddenHold struct{ hold *Hold }

// HoldFrom returns the Hold in a context that Do or TryDo has passed to fn, or nil.
func HoldFrom(ctx context.Context) *Hold {
	h, _ := ctx.Value(holdKey{}).(*Hold)
	return h
}

// run calls fn, and then unlocks. If fn has unlocked h and locked again, as sync.Cond.Wait
// does, it ends the current hold instead of h.
func (h *Hold) run(ctx context.Context, fn func(context.Context) error) error {
	unlock := func(ctx context.Context) error { return h.unlock(ctx, unlockTimeout) }
	return runHolding(context.WithValue(ctx, holdKey{}, h), []*Hold{h}, fn, unlock)
}

// RunHolding runs fn with a context that is canceled when any of the holds ends.
// Then it calls unlock, even if fn panics. It joins a lost lease to fn's error,
// and logs other errors of unlock.
func RunHolding(ctx context.Context, holds []*Hold, fn, unlock func(context.Context) error) error {
	hidden := hiddenHold{hold: cmp.Or(holds...)}
	return runHolding(context.WithValue(ctx, holdKey{}, hidden), holds, fn, unlock)
}

func runHolding(
	ctx context.Context, holds []*Hold, fn, unlock func(context.Context) error,
) (err error) {
	caller := ctx
	ctx, cancel := context.WithCancelCause(ctx)
	bindings := make([]*lease.Binding, len(holds))
	for i, h := range holds {
		h.exposed.Store(true)
		bindings[i] = h.bind(cancel)
		if bindings[i] == nil {
			cancel(context.Cause(h.Context()))
		}
	}
	defer func() {
		for i, h := range holds {
			h.grant.lease.Unbind(bindings[i])
		}
		canceledByLoss := errors.Is(context.Cause(ctx), ErrLeaseLost)
		cancel(nil)
		ended := unlockHolds(context.WithoutCancel(caller), holds, unlock)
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
