package lock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/warlock-go/warlock/internal/guard"
	"github.com/warlock-go/warlock/internal/lazyctx"
	"github.com/warlock-go/warlock/internal/send"
)

// unlock ends the hold h or, if h is nil or has ended, one of the current holds in the given
// mode. It waits for Redis for at most timeout, in real time. It returns a
// hook's panic as an error.
func (l *Lock) unlock(ctx context.Context, h *Hold, mode Mode, timeout time.Duration) error {
	if p := l.permit; p != nil {
		p.beforeRelease()
		if p.replaced != nil {
			defer l.cfg.group.awaitCleanup(p.replaced)
		}
	}

	var u unlocking
	u.begin(l, h, mode, timeout)
	return u.finish(ctx)
}

// unlockTogether unlocks n writers of one Template. at returns the arguments for Lock.unlock.
func unlockTogether(ctx context.Context, n int, at func(i int) (*Lock, *Hold)) []error {
	ctx, loan := lazyctx.Borrow(ctx)
	defer loan.Return()
	errs := make([]error, n)
	all := make([]unlocking, n)
	send.Together(ctx, n, func(i int, b *send.Bundle) (blocks bool) {
		l, h := at(i)
		all[i].begin(l, h, Write, unlockTimeout)
		return all[i].release.addTo(ctx, b)
	}, func(i int) { errs[i] = all[i].finish(ctx) })
	return errs
}

// An unlocking is an unlock whose hold has ended locally.
type unlocking struct {
	ended   endedHold
	release release // zero unless this was the last holder, and the grant was not kept
}

// begin ends the hold locally. A hand-off or retention happens here, without Redis.
func (u *unlocking) begin(l *Lock, h *Hold, mode Mode, timeout time.Duration) {
	var space [4]action
	ended, do := l.endHold(h, mode, l.now(), space[:0])
	if ended.hold == nil {
		ended.err = l.notHeldError(mode)
	}
	u.ended = ended
	for _, a := range do {
		if a.kind == doRelease && ended.hold != nil && a.grant == ended.hold.grant {
			u.release = release{grant: a.grant, timeout: timeout}
		} else {
			l.start(context.Background(), []action{a})
		}
	}
}

// finish releases the grant in Redis, which passes the lock to the first waiting process and
// notifies it. It then emits the events.
func (u *unlocking) finish(ctx context.Context) (err error) {
	ended := &u.ended
	if ended.hold == nil || u.release.grant == nil && !ended.reporter.opts.observed() {
		return ended.err
	}
	guard.Finally(func() error {
		if ended.retained {
			ended.reporter.emit(ctx, Event{
				Kind: Retained, Mode: ended.hold.grant.mode, Fence: ended.hold.token,
			})
		}
		err = cmp.Or(ended.err, u.release.run(ctx))
		return err
	}, func(err error) { ended.emitReleased(ctx, err) }) // even after Goexit
	return err
}

const (
	// unlockTimeout bounds the wait of an unlock that only logs its error.
	unlockTimeout = time.Second

	// maxReleaseTimeout bounds the wait of any other unlock, unless its context has a deadline.
	maxReleaseTimeout = 10 * time.Second
)

// releaseTimeout returns how long an unlock that returns its error may wait for Redis.
func (c *config) releaseTimeout(ctx context.Context) time.Duration {
	if _, ok := ctx.Deadline(); ok {
		return cmp.Or(c.group.hooks.ReleaseTimeout, c.replyTimeout())
	}
	return cmp.Or(c.group.hooks.ReleaseTimeout, min(c.replyTimeout(), maxReleaseTimeout))
}

// OrBackground returns ctx, or the background context if ctx is nil. A call that unlocks must not
// fail on its context, because the lock would then be renewed for as long as the process lives.
func OrBackground(ctx context.Context) context.Context {
	if ctx == nil {
		return context.Background()
	}
	return ctx
}

// unlock ends h. If the holder has unlocked it by other means, it ends the current hold instead,
// unless that is scoped. A permit and the hold of a call by key have no other means.
func (h *Hold) unlock(ctx context.Context, timeout time.Duration) error {
	defer h.values.Store(nil)
	return repanic(h.grant.lock.unlock(ctx, h, h.grant.mode, timeout))
}

// Release ends a hold that Acquire or TryAcquire returned. Later calls return ErrNotHeld.
func (h *Hold) Release(ctx context.Context) error {
	l := h.grant.lock
	report := h.grant.reporter() // after a hand-off, it would be the next holder's
	if h.released.Swap(true) {
		return l.backend.WrapError(opNames[h.grant.mode].unlock, errReleased)
	}
	ctx = OrBackground(ctx)
	err := h.unlock(ctx, l.cfg.releaseTimeout(ctx))
	if err != nil && !errors.Is(err, ErrLeaseLost) {
		report.releaseFailed("Release", err)
	}
	return err
}

var errReleased = fmt.Errorf("%w: already released", ErrNotHeld)

// An endedHold describes one goroutine's hold when it ends.
type endedHold struct {
	hold     *Hold
	reporter reporter
	start    time.Time // when it began, or zero if observers were not told
	err      error     // the lock was not held, or a reader's lease had already ended
	retained bool      // the grant is now idle
}

// takeEndedLocked describes the hold that is ending, and removes its start time
// from the grant. Readers cannot be told apart, so it takes the earliest.
func (h *Hold) takeEndedLocked() endedHold {
	g := h.grant
	ended := endedHold{hold: h, reporter: g.reporter()}
	if len(g.holdStarts) > 0 {
		ended.start, g.holdStarts = g.holdStarts[0], g.holdStarts[1:]
	}
	return ended
}

// endHold passes an unlock to the state machine, and returns the actions that
// need Redis. ended.hold is nil if the lock was not held.
func (l *Lock) endHold(
	h *Hold, mode Mode, now time.Time, do []action,
) (ended endedHold, remote []action) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.state.hasWriter() { // for a writer, keepGrantLocked checks the lease
		do = l.checkGrantAgeLocked(now, do)
	}
	g := l.grantToUnlockLocked(h, mode)
	if g == nil {
		return ended, l.applyLocked(do)
	}
	ended = g.hold.takeEndedLocked()
	if g != l.state.grant && !g.detached {
		ended.err = l.backend.WrapError(opNames[mode].unlock, g.lease.Err())
	}
	keep := ended.err == nil && g.holders == 1 && l.keepGrantLocked(g, now)
	do = l.applyLocked(l.state.onUnlock(g, !keep, do))
	ended.retained = keep && g.holders == 0
	return ended, do
}

// grantToUnlockLocked returns the grant that an unlock applies to, or nil.
// RUnlock cannot tell readers apart, so it picks a lost grant first. That way a
// valid lease is never released while one of its readers is still working.
func (l *Lock) grantToUnlockLocked(h *Hold, mode Mode) *grant {
	switch g := l.state.grant; {
	case h != nil && h.isCurrentLocked():
		return h.grant
	case h != nil && h.dropped, g.isCollected() && mode == Write:
		return nil
	case h != nil && mode == Write && g != nil && g.scope == scoped:
		return nil // another call has the lock, so h's holder has not locked again
	case mode == Read && len(l.state.lostReads) > 0:
		return l.state.lostReads[0]
	case g != nil && g.holders > 0 && g.mode == mode:
		return g
	}
	return nil
}

// notHeldError returns the error for an unlock that has found no hold in the given mode.
func (l *Lock) notHeldError(mode Mode) error {
	err := errUnlocked[mode]
	switch {
	case mode == Write && l.Held(Read) != nil:
		err = errReadLocked
	case mode == Read && l.Held(Write) != nil:
		err = errWriteLocked
	}
	return l.backend.WrapError(opNames[mode].unlock, err)
}

// emitReleased emits Released, preceded by Lost if err reveals an unreported loss.
// It emits nothing for a hold that had no Acquired event.
func (ended endedHold) emitReleased(ctx context.Context, err error) {
	if ended.start.IsZero() {
		return
	}
	if errors.Is(err, ErrLeaseLost) && !ended.reporter.opts.isNormalExpiry(err) {
		ended.emitLost(err)
	}
	ended.reporter.emit(ctx, ended.event(Released, err))
}

// emitLost emits Lost, once per hold.
func (ended endedHold) emitLost(err error) {
	if !ended.hold.lossReported.Swap(true) {
		ended.reporter.emitIsolated(ended.event(Lost, err))
	}
}

func (ended endedHold) event(kind EventKind, err error) Event {
	e := Event{Kind: kind, Mode: ended.hold.grant.mode, Fence: ended.hold.token, Err: err}
	if !ended.start.IsZero() {
		e.Held = ended.reporter.cfg.clock.Since(ended.start)
	}
	return e
}
