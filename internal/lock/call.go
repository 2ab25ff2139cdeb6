package lock

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/send"
)

// The methods that lock all go through Lock.call, and differ only in their policy.

// Lock blocks until it has the lock. It panics on a permanent error.
func (l *Lock) Lock(mode Mode) {
	if _, err := l.call(context.Background(), mode, waitUntilDurable); err != nil {
		panic(repanic(err))
	}
}

// LockContext blocks until it has the lock, ctx is done, or MaxWait or Attempts is exceeded.
func (l *Lock) LockContext(ctx context.Context, mode Mode) error {
	_, err := l.lockContext(ctx, mode)
	return err
}

func (l *Lock) lockContext(ctx context.Context, mode Mode) (*Hold, error) {
	l.checkInitialized()
	ctx, stop := l.cfg.WithMaxWait(ctx)
	defer stop()
	p := waitInQueue
	if l.cfg.Attempts > 0 {
		p = tryRepeatedly
	}
	h, err := l.call(ctx, mode, p)
	return h, repanic(err)
}

// TryLock makes one attempt. It logs an error instead of returning it.
func (l *Lock) TryLock(mode Mode) bool {
	h, err := l.tryLock(context.Background(), mode)
	if err != nil {
		l.log.tryFailed(opNames[mode].tryMethod, err)
	}
	return h != nil
}

// TryLockContext makes one attempt.
func (l *Lock) TryLockContext(ctx context.Context, mode Mode) (bool, error) {
	h, err := l.tryLock(ctx, mode)
	return h != nil, err
}

// tryLock makes one attempt. It returns nil, nil if the lock is busy.
func (l *Lock) tryLock(ctx context.Context, mode Mode) (*Hold, error) {
	h, err := l.call(ctx, mode, tryOnce)
	return h, repanic(err)
}

// TryLockNoPanic is TryLockContext for writing, but returns a hook's panic as an error.
func (l *Lock) TryLockNoPanic(ctx context.Context) (bool, error) {
	h, err := l.call(ctx, Write, tryOnce)
	return h != nil, err
}

// repanic returns err, unless it wraps the panic of a client hook. Such a panic
// travels as an error until the call has cleaned up, and resumes here.
func repanic(err error) error {
	if err != nil {
		send.Repanic(err)
	}
	return err
}

// call tries the fast path, and otherwise runs p with a new waiter. It reports
// the result to the observers.
func (l *Lock) call(ctx context.Context, mode Mode, p policy) (h *Hold, err error) {
	l.checkInitialized()
	if !l.observers.enabled() {
		if h := l.acquireFast(ctx, mode); h != nil {
			return h, nil
		}
	}
	w, returned := &waiter{mode: mode, ctx: ctx}, false
	defer func() {
		if !returned { // a panic or runtime.Goexit must not leave w queued or holding
			l.giveUp(w)
		}
	}()
	if l.observers.enabled() {
		w.observed.start = l.cfg.Clock.Now()
		send.Finally(func() error {
			h, err = p(l, w)
			return err
		}, func(err error) { l.observers.callEnded(w, h, err) })
	} else {
		h, err = p(l, w)
	}
	returned = true
	return h, err
}

// A policy decides how often to call Lock.acquire, and which error to return.
type policy func(l *Lock, w *waiter) (*Hold, error)

// waitInQueue waits until w has the lock, its context is done, or an error is permanent.
func waitInQueue(l *Lock, w *waiter) (*Hold, error) {
	if w.ctx.Err() == nil && l.acquire(w.ctx, w) {
		return w.result.hold, nil
	}
	return nil, l.callError(w)
}

// waitUntilDurable is waitInQueue, but retries if too few replicas acknowledge a grant.
func waitUntilDurable(l *Lock, w *waiter) (*Hold, error) {
	for delay := pollBackoff; ; w.reset() {
		h, err := waitInQueue(l, w)
		if !errors.Is(err, ErrNotDurable) {
			return h, err
		}
		l.observers.waiting(w)
		l.log.warn("warlock: too few replicas have the lock; retrying", err)
		<-time.After(delay.NextJittered())
	}
}

// tryOnce makes one attempt. It returns nil, nil if the lock is busy.
func tryOnce(l *Lock, w *waiter) (*Hold, error) {
	switch {
	case l.attempt(w):
		return w.result.hold, nil
	case w.result.err == nil && w.ctx.Err() == nil:
		return nil, nil
	}
	return nil, l.callError(w)
}

// tryRepeatedly makes up to Attempts attempts, RetryInterval apart.
func tryRepeatedly(l *Lock, w *waiter) (*Hold, error) {
	done := l.cfg.track() // except between attempts
	defer func() { done() }()
	for n := 1; ; n++ {
		switch {
		case l.attempt(w):
			return w.result.hold, nil
		case w.result.permanent || w.ctx.Err() != nil:
			return nil, l.callError(w)
		case n == l.cfg.Attempts:
			return nil, l.attemptsError(w)
		}
		l.observers.waiting(w)
		if w.result.err != nil {
			l.log.requestFailed(w.result.err)
		}
		timer := l.cfg.Clock.NewTimer(l.cfg.RetryInterval)
		done()
		select {
		case <-timer.Chan():
		case <-w.ctx.Done():
		}
		done = l.cfg.track()
		if timer.Stop(); w.ctx.Err() != nil {
			return nil, l.callError(w)
		}
		w.reset()
	}
}

// attempt is acquire without waiting for other holders.
func (l *Lock) attempt(w *waiter) bool {
	if w.ctx.Err() != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(w.ctx, l.cfg.replyTimeout()) // a connection may hang
	defer cancel()
	w.try = true
	return l.acquire(ctx, w)
}

// A maxWaitError is the cause of a context that MaxWait has canceled.
type maxWaitError time.Duration

func (e maxWaitError) Error() string { return "wait timed out after " + time.Duration(e).String() }

// WithMaxWait returns a copy of ctx that is canceled after o.MaxWait on
// o.Clock. The caller must call stop when it has finished waiting.
func (o *Options) WithMaxWait(ctx context.Context) (limited context.Context, stop func()) {
	if o.MaxWait == 0 {
		return ctx, func() {}
	}
	limited, cancel := context.WithCancelCause(ctx)
	var stopped chan struct{}
	if o.Track != nil { // hold the fake clock back until the call has given up
		stopped = make(chan struct{})
	}
	timer := o.Clock.AfterFunc(o.MaxWait, func() {
		if cancel(maxWaitError(o.MaxWait)); stopped != nil {
			<-stopped
		}
	})
	return limited, func() {
		timer.Stop()
		if cancel(nil); stopped != nil {
			close(stopped)
		}
	}
}
