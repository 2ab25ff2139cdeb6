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
		l.warn("warlock: "+names[mode].unlock+" failed", err)
	}
}

// UnlockContext ends a hold. Of readers it ends that of one.
func (l *Lock) UnlockContext(ctx context.Context, mode Mode) error {
	return l.unlockHold(ctx, nil, mode, l.answerTime())
}

// Undo unlocks for a goroutine that writes, and has not used the lock: MinHold
// does not count.
func (l *Lock) Undo(ctx context.Context) error {
	l.mu.Lock()
	if l.written() {
		l.grant.users--
	}
	l.mu.Unlock()
	return l.UnlockContext(ctx, Write)
}

// unlockHold is UnlockContext for the goroutine that locked with h. It waits for Redis
// within that real time.
func (l *Lock) unlockHold(ctx context.Context, h *Hold, mode Mode, within time.Duration) error {
	l.check()
	var space [4]order
	now := l.Clock.Now()
	l.mu.Lock()
	do := space[:0]
	if !l.written() { // else goesOnLocked looks
		do = l.updateLocked(now, do)
	}
	g := l.underLocked(h, mode)
	if g == nil {
		do = l.serveLocked(do)
		l.mu.Unlock()
		l.carryOut(ctx, do)
		return l.server.Explain(names[mode].unlocks, errUnlocked[mode])
	}
	left := g.hold.leavingLocked()
	if under := cmp.Or(h, g.hold).grant; under != l.grant && !slices.Contains(l.permits, under) {
		left.lost = l.server.Explain(names[mode].unlocks, under.lease.Err())
	}
	goesOn := left.lost == nil && g.holders == 1 && l.goesOnLocked(g, now)
	do = l.serveLocked(l.unlock(g, !goesOn, do))
	retained := goesOn && g.holders == 0
	l.mu.Unlock()
	return l.unlocked(ctx, left, retained, do, within)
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
func (l *Lock) unlocked(
	ctx context.Context, left leaving, retained bool, do []order, within time.Duration,
) (err error) {
	if l.observed() {
		err = send.ErrExited // unless free returns
		defer func() { l.leaves(ctx, left, err) }()
		if retained {
			l.observe(ctx, Event{Kind: Retained, Mode: left.mode, Fence: left.hold.fence})
		}
	}
	freed := left.lost
	for _, o := range do {
		if o.task != free || o.grant != left.hold.grant {
			l.carryOut(ctx, []order{o})
		} else if err := l.free(ctx, o.grant, within); freed == nil {
			freed = err
		}
	}
	if freed != nil {
		send.Repanic(freed)
	}
	return freed
}

// dispose unlocks for a goroutine that was served, and does not use the lock. It
// closes gone when that is done.
func (l *Lock) dispose(w *waiter) (gone <-chan struct{}) {
	h, mode, done := w.hold, w.mode, make(chan struct{})
	l.mu.Lock()
	h.grant.users--
	if l.observed() && !w.begun { // Observers are not told that it ends
		h.grant.began = slices.Insert(h.grant.began, 0, time.Time{})
	}
	l.mu.Unlock()
	go func() {
		defer close(done)
		defer l.survive("warlock: an unlock in the background panicked")
		err := l.unlockHold(context.Background(), h, mode, patience)
		if err != nil && !errors.Is(err, ErrLeaseLost) {
			l.warn("warlock: an unlock in the background failed", err)
		}
		l.tidy()
	}()
	return done
}
