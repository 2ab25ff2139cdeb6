package lock

import (
	"context"
	"errors"
	"fmt"

	"github.com/warlock-go/warlock/internal/lease"
)

// names are what the methods of a mode are called.
var names = [...]struct{ locks, try, unlock, unlocks string }{
	Write:  {"lock", "TryLock", "Unlock", "unlock"},
	Read:   {"lock", "TryRLock", "RUnlock", "read-unlock"},
	Permit: {"acquire", "TryAcquire", "Release", "release"},
}

// Do locks, runs fn, and unlocks.
func (l *Lock) Do(ctx context.Context, mode Mode, fn func(context.Context) error) error {
	h, err := l.acquire(ctx, mode)
	if err != nil {
		return err
	}
	return l.do(ctx, h, fn)
}

// TryDo is Do with one try. It reports whether fn ran.
func (l *Lock) TryDo(ctx context.Context, mode Mode, fn func(context.Context) error) (bool, error) {
	h, err := l.try(ctx, mode)
	if h == nil {
		return false, err
	}
	return true, l.do(ctx, h, fn)
}

// holdKey is the context key of the Hold under which a function runs.
type holdKey struct{}

// HoldFrom returns the Hold under which the function runs that Do, or TryDo, gave
// ctx, or nil.
func HoldFrom(ctx context.Context) *Hold {
	h, _ := ctx.Value(holdKey{}).(*Hold)
	return h
}

// do runs fn under h, and then unlocks, also if fn panics.
func (l *Lock) do(ctx context.Context, h *Hold, fn func(context.Context) error) error {
	unlock := func(ctx context.Context) error { return h.unlock(ctx, l.answerTime()) }
	return RunHolding(context.WithValue(ctx, holdKey{}, h), []*Hold{h}, fn, unlock)
}

// RunHolding runs fn under a context that ends with the first of holds, and then
// unlock, also if fn panics.
func RunHolding(
	ctx context.Context, holds []*Hold, fn, unlock func(context.Context) error,
) (err error) {
	caller := ctx
	ctx, cancel := context.WithCancelCause(ctx)
	bindings := make([]lease.Binding, len(holds))
	for i, h := range holds {
		h.shown.Store(true)
		bindings[i] = h.bind(cancel)
	}
	defer func() {
		for i, h := range holds {
			h.grant.lease.Unbind(bindings[i])
		}
		lost := errors.Is(context.Cause(ctx), ErrLeaseLost)
		cancel(nil)
		switch unlocked := unlock(caller); {
		case errors.Is(unlocked, ErrLeaseLost) && lost && err != nil && onlyCancelled(err):
			err = fmt.Errorf("%w (the function was canceled: %v)", unlocked, err)
		case errors.Is(unlocked, ErrLeaseLost), errors.Is(unlocked, ErrNotHeld):
			err = errors.Join(err, unlocked)
		case unlocked != nil:
			holds[0].grant.lock.logReleaseError("Do", unlocked)
		}
	}()
	return fn(ctx)
}

// onlyCancelled reports whether err says nothing but that a context was
// cancelled, in whatever words.
func onlyCancelled(err error) bool {
	switch e := err.(type) {
	case interface{ Unwrap() error }:
		return onlyCancelled(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, part := range e.Unwrap() {
			if !onlyCancelled(part) {
				return false
			}
		}
		return true
	}
	return err == context.Canceled
}
