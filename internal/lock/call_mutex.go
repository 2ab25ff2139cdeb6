package lock

import (
	"context"
)

// This file has the calls of Mutex, RWMutex and Keyed on a Lock. Those that lock all go through
// caller.call, and differ only in their policy.

// caller returns the caller for a method of l.
func (l *Lock) caller(waitLimit WaitLimit) caller {
	l.checkInitialized()
	return caller{cfg: l.cfg, opts: l.opts, waitLimit: waitLimit, backend: l.backend, queue: l}
}

func (l *Lock) checkInitialized() {
	if l == nil {
		panic("warlock: uninitialized lock: use NewMutex, NewRWMutex or NewSemaphore")
	}
}

// Lock blocks until it has the lock. It panics on a permanent error.
func (l *Lock) Lock(mode Mode) {
	if _, err := l.caller(WaitLimit{}).call(context.Background(), mode, waitForever); err != nil {
		panic(repanic(err))
	}
}

// LockContext blocks until it has the lock, ctx is done, or waitLimit is exceeded.
func (l *Lock) LockContext(ctx context.Context, mode Mode, waitLimit WaitLimit) error {
	_, err := l.caller(waitLimit).lockContext(ctx, mode)
	return err
}

// TryLock makes one attempt. It logs an error instead of returning it.
func (l *Lock) TryLock(mode Mode, waitLimit WaitLimit) bool {
	locked, err := l.TryLockContext(context.Background(), mode, waitLimit)
	if err != nil {
		l.reporter().tryFailed(opNames[mode].tryMethod, err)
	}
	return locked
}

// TryLockContext makes one attempt.
func (l *Lock) TryLockContext(ctx context.Context, mode Mode, waitLimit WaitLimit) (bool, error) {
	h, err := l.caller(waitLimit).tryLock(ctx, mode)
	return h != nil, err
}

// Do locks, runs fn, and unlocks.
func (l *Lock) Do(
	ctx context.Context, mode Mode, waitLimit WaitLimit, fn func(context.Context) error,
) error {
	return l.caller(waitLimit).do(ctx, mode, fn)
}

// TryDo is Do with a single attempt. It reports whether fn ran.
func (l *Lock) TryDo(
	ctx context.Context, mode Mode, waitLimit WaitLimit, fn func(context.Context) error,
) (bool, error) {
	return l.caller(waitLimit).tryDo(ctx, mode, fn)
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

// UnlockAll is Unlock for the writers of locks, which must come from one Template. It returns an
// error for each, including a hook's panic.
func UnlockAll(ctx context.Context, locks []*Lock) []error {
	return unlockTogether(ctx, len(locks), func(i int) (*Lock, *Hold) { return locks[i], nil })
}
