package lock

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/send"
)

// Unlock panics if l is not locked, and logs any other error.
func (l *Lock) Unlock(mode Mode) {
	switch err := l.unlockHold(context.Background(), nil, mode, patience); {
	case errors.Is(err, ErrNotHeld):
		panic(err)
	case err != nil:
		l.logReleaseError(names[mode].unlock, err)
	}
}

// UnlockContext ends a hold. Of readers it ends that of one.
func (l *Lock) UnlockContext(ctx context.Context, mode Mode) error {
	return l.unlockHold(ctx, nil, mode, l.answerTime())
}

// UnlockNoPanic is UnlockContext for a goroutine that writes, but returns the panic of
// a hook as an error.
func (l *Lock) UnlockNoPanic(ctx context.Context) error {
	return l.endHold(ctx, nil, Write, l.answerTime())
}

// Rollback is Release for a goroutine that has not used the lock: MinHold does not
// count.
func (l *Lock) Rollback(ctx context.Context) error {
	l.locked(func() {
		if l.written() {
			l.grant.users--
		}
	})
	return l.UnlockNoPanic(ctx)
}

// unlock ends h, whichever Lock it belongs to. It waits for Redis within that real time.
func (h *Hold) unlock(ctx context.Context, within time.Duration) error {
	return h.grant.lock.unlockHold(ctx, h, h.grant.mode, within)
}

// unlockHold is UnlockContext for the goroutine that locked with h. It waits for Redis
// within that real time.
func (l *Lock) unlockHold(ctx context.Context, h *Hold, mode Mode, within time.Duration) error {
	return repanic(l.endHold(ctx, h, mode, within))
}

// endHold is unlockHold, but returns the panic of a hook as an error.
func (l *Lock) endHold(ctx context.Context, h *Hold, mode Mode, within time.Duration) error {
	l.check()
	if l.permit != nil {
		l.permit.beginRelease()
		if gone := l.permit.request.gone; gone != nil { // of an ID that SetLimit replaced
			defer farewell(gone)
		}
	}
	var space [4]order
	left, retained, do := l.dropHold(h, mode, l.Clock.Now(), space[:0])
	if left.hold == nil {
		l.carryOut(ctx, do)
		return l.server.WrapError(names[mode].unlocks, errUnlocked[mode])
	}
	if !l.observed() {
		return l.unlocked(ctx, left, do, within)
	}
	var err error
	send.Call(func() error {
		if retained {
			l.observe(ctx, Event{Kind: Retained, Mode: left.mode, Fence: left.hold.fence})
		}
		err = l.unlocked(ctx, left, do, within)
		return err
	}, func(err error) { l.leaves(ctx, left, err) })
	return err
}

// dropHold ends a hold in the station, and appends the resulting orders to do.
// left.hold is nil if the lock was not held.
func (l *Lock) dropHold(
	h *Hold, mode Mode, now time.Time, do []order,
) (left leaving, retained bool, rest []order) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.written() { // else goesOnLocked looks
		do = l.updateLocked(now, do)
	}
	g := l.underLocked(h, mode)
	if g == nil {
		return left, false, l.serveLocked(do)
	}
	left = g.hold.leavingLocked()
	if under := cmp.Or(h, g.hold).grant; under != l.grant {
		left.lost = l.server.WrapError(names[mode].unlocks, under.lease.Err())
	}
	goesOn := left.lost == nil && g.holders == 1 && l.goesOnLocked(g, now)
	do = l.serveLocked(l.unlock(g, !goesOn, do))
	return left, goesOn && g.holders == 0, do
}

// underLocked returns the grant under which a goroutine holds that locked with
// h, or nil. Of readers, which RUnlock cannot tell apart, it takes one whose
// lease was lost, if there is one. So a lease that stands does not end while it
// has a reader.
func (l *Lock) underLocked(h *Hold, mode Mode) *grant {
	switch g := l.grant; {
	case h != nil && h.grant.hold == h && h.grant.holders > 0:
		return h.grant
	case h != nil && mode != Read: // it was unlocked already, and may be another's now
		return nil
	case mode == Read && len(l.lost) > 0:
		return l.lost[0]
	case g != nil && g.holders > 0 && g.mode == mode:
		return g
	}
	return nil
}

// unlocked does what follows from an unlock, and returns what came of it.
func (l *Lock) unlocked(ctx context.Context, left leaving, do []order, within time.Duration) error {
	freed := left.lost
	for _, o := range do {
		if o.task != free || o.grant != left.hold.grant {
			l.carryOut(ctx, []order{o})
		} else if err := l.free(ctx, o.grant, within); freed == nil {
			freed = err
		}
	}
	return freed
}

// dispose unlocks for a goroutine that was served, and does not use the lock. It
// closes gone when that is done.
func (w *waiter) dispose() (gone <-chan struct{}) {
	l, h, mode, done := w.hold.grant.lock, w.hold, w.mode, make(chan struct{})
	l.locked(func() {
		h.grant.users--
		if l.observed() && !w.begun { // Observers are not told that it ends
			h.grant.began = slices.Insert(h.grant.began, 0, time.Time{})
		}
	})
	go func() {
		defer close(done)
		err := l.endHold(context.Background(), h, mode, patience)
		if err != nil && !errors.Is(err, ErrLeaseLost) {
			l.logReleaseError("background", err)
		}
		l.tidy()
	}()
	return done
}
