package lock

import (
	"context"
)

// This file has the calls of Mutex, RWMutex and Keyed on a Lock. Those that lock all go through
// caller.call, and differ only in their policy.

// caller returns the caller for a method of l.
func (l *Lock) caller(maxWait MaxWait) caller {
	l.checkInitialized()
	return caller{cfg: l.cfg, opts: l.opts, maxWait: maxWait, backend: l.backend, queue: l}
}

func (l *Lock) checkInitialized() {
	if l == nil {
		panic("warlock: uninitialized lock: use NewMutex, NewRWMutex or NewSemaphore")
	}
}

// Lock blocks until it has the lock. It panics on a permanent error.
func (l *Lock) Lock(mode Mode) {
	if _, err := l.caller(noLimit).call(context.Background(), mode, waitForever); err != nil {
		panic(repanic(err))
	}
}

// LockContext blocks until it has the lock, ctx is done, or maxWait or Attempts is exceeded.
func (l *Lock) LockContext(ctx context.Context, mode Mode, maxWait MaxWait) error {
	_, err := l.caller(maxWait).lockContext(ctx, mode)
	return err
}

// TryLock makes one attempt. It logs an error instead of returning it.
func (l *Lock) TryLock(mode Mode, maxWait MaxWait) bool {
	locked, err := l.TryLockContext(context.Background(), mode, maxWait)
	if err != nil {
		l.reporter().tryFailed(opNames[mode].tryMethod, err)
	}
	return locked
}

// TryLockContext makes one attempt.
func (l *Lock) TryLockContext(ctx context.Context, mode Mode, maxWait MaxWait) (bool, error) {
	h, err := l.caller(maxWait).tryLock(ctx, mode)
	return h != nil, err
}

// LockScoped is LockContext for one ID of a LockAll, which has put its MaxWait in ctx.
func (l *Lock) LockScoped(ctx context.Context) error {
	c := l.caller(noLimit)
	c.scope = scoped
	_, err := c.lockContext(ctx, Write)
	return err
}

// TryLockScoped is TryLockContext for one ID of a LockAll. It returns a hook's panic as an error.
// If it finds the lock busy, it returns a Busy, even if ctx has ended since. With NoWait this is
// the only attempt, so that is also an error.
func (l *Lock) TryLockScoped(
	ctx context.Context, maxWait MaxWait,
) (locked bool, found *Busy, err error) {
	c := l.caller(maxWait)
	c.scope = scoped
	p := tryAlone
	if maxWait == NoWait {
		p = tryRepeatedly
	}
	h, w, err := c.tryWithWaiter(ctx, Write, p)
	if h == nil && w.result.err == nil && !w.result.refusal.At.IsZero() {
		found = &Busy{caller: c, refusal: w.result.refusal}
	}
	return h != nil, found, err
}

// Do locks, runs fn, and unlocks.
func (l *Lock) Do(
	ctx context.Context, mode Mode, maxWait MaxWait, fn func(context.Context) error,
) error {
	return l.caller(maxWait).do(ctx, mode, fn)
}

// TryDo is Do with a single attempt. It reports whether fn ran.
func (l *Lock) TryDo(
	ctx context.Context, mode Mode, maxWait MaxWait, fn func(context.Context) error,
) (bool, error) {
	return l.caller(maxWait).tryDo(ctx, mode, fn)
}

// Unlock unlocks l. It panics if l is not locked, and logs any other error.
func (l *Lock) Unlock(mode Mode) {
	l.checkInitialized()
	err := repanic(l.unlock(context.Background(), nil, mode, unlockTimeout))
	l.reporter().unlocked(opNames[mode].unlockMethod, err)
}

// UnlockContext is like Unlock, but returns errors and waits for releaseTimeout.
func (l *Lock) UnlockContext(ctx context.Context, mode Mode) error {
	l.checkInitialized()
	ctx = OrBackground(ctx)
	return repanic(l.unlock(ctx, nil, mode, l.cfg.releaseTimeout(ctx)))
}

// UnlockNoPanic is Unlock for a writer, but returns errors, including a hook's panic.
func (l *Lock) UnlockNoPanic(ctx context.Context) error {
	return l.unlock(ctx, nil, Write, unlockTimeout)
}

// Rollback is UnlockContext for a writer that never used the lock. It skips MinHold, and
// returns a hook's panic as an error.
func (l *Lock) Rollback(ctx context.Context) error {
	l.locked(func() {
		if l.state.hasWriter() {
			l.state.grant.uses--
		}
	})
	return l.unlock(ctx, nil, Write, l.cfg.releaseTimeout(ctx))
}
