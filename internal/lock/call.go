package lock

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/send"
)

// The methods that lock all go through caller.call, and differ only in their policy.

// Lock blocks until it has the lock. It panics on a permanent error.
func (l *Lock) Lock(mode Mode) {
	if _, err := l.caller().call(context.Background(), mode, waitUntilDurable); err != nil {
		panic(repanic(err))
	}
}

// LockContext blocks until it has the lock, ctx is done, or MaxWait or Attempts is exceeded.
func (l *Lock) LockContext(ctx context.Context, mode Mode) error {
	_, err := l.caller().lockContext(ctx, mode)
	return err
}

func (c caller) lockContext(ctx context.Context, mode Mode) (*Hold, error) {
	ctx, stop := c.cfg.withMaxWait(ctx, c.opts.MaxWait)
	defer stop()
	p := waitInQueue
	if c.opts.Attempts > 0 {
		p = tryRepeatedly
	}
	h, err := c.call(ctx, mode, p)
	return h, repanic(err)
}

// TryLock makes one attempt. It logs an error instead of returning it.
func (l *Lock) TryLock(mode Mode) bool {
	locked, err := l.TryLockContext(context.Background(), mode)
	if err != nil {
		l.log().tryFailed(opNames[mode].tryMethod, err)
	}
	return locked
}

// TryLockContext makes one attempt.
func (l *Lock) TryLockContext(ctx context.Context, mode Mode) (bool, error) {
	h, err := l.caller().tryLock(ctx, mode)
	return h != nil, err
}

// tryLock makes one attempt. It returns nil, nil if the lock is busy.
func (c caller) tryLock(ctx context.Context, mode Mode) (*Hold, error) {
	h, err := c.call(ctx, mode, tryOnce)
	return h, repanic(err)
}

// tryOrExplain is tryLock, but returns ErrNotAcquired and the holder if the lock is busy.
func (c caller) tryOrExplain(ctx context.Context, mode Mode) (*Hold, error) {
	h, w, err := c.tryWithWaiter(ctx, mode)
	if h == nil && err == nil {
		err = c.withHolder(c.backend.WrapError(opNames[mode].lock, ErrNotAcquired), w.result.refusal)
	}
	return h, repanic(err)
}

// TryLockNoPanic is TryLockContext for writing, but returns a hook's panic as an error.
// If it finds the lock busy, it returns a Busy, even if ctx has ended since.
func (l *Lock) TryLockNoPanic(ctx context.Context) (locked bool, busy *Busy, err error) {
	h, w, err := l.caller().tryWithWaiter(ctx, Write)
	if h == nil && w.result.err == nil && !w.result.refusal.at.IsZero() {
		busy = &Busy{caller: l.caller(), refusal: w.result.refusal}
	}
	return h != nil, busy, err
}

// tryWithWaiter makes one attempt. If that fails, the waiter says why.
func (c caller) tryWithWaiter(ctx context.Context, mode Mode) (h *Hold, try *waiter, err error) {
	h, err = c.call(ctx, mode, func(c caller, w *waiter) (*Hold, error) {
		try = w
		return tryOnce(c, w)
	})
	return h, try, err
}

// repanic returns err, unless it wraps the panic of a client hook. Such a panic
// travels as an error until the call has cleaned up, and resumes here.
func repanic(err error) error {
	send.Repanic(err)
	return err
}

// call tries the fast path, and otherwise runs p with a new waiter. It reports
// the result to the observers.
func (c caller) call(ctx context.Context, mode Mode, p policy) (h *Hold, err error) {
	if !c.opts.observed() {
		if h := c.queue.acquireFast(ctx, mode, c.opts); h != nil {
			return h, nil
		}
	}
	w, returned := &waiter{mode: mode, ctx: ctx, opts: c.opts}, false
	defer func() {
		if !returned { // a panic or runtime.Goexit must not leave w queued or holding
			c.giveUp(w)
		}
	}()
	if c.opts.observed() {
		w.observed.start = c.cfg.clock.Now()
		send.Finally(func() error {
			h, err = p(c, w)
			return err
		}, func(err error) { c.observers().callEnded(w, h, err) })
	} else {
		h, err = p(c, w)
	}
	returned = true
	return h, err
}

// A policy decides how often to call caller.acquire, and which error to return.
type policy func(c caller, w *waiter) (*Hold, error)

// waitInQueue waits until w has the lock, its context is done, or an error is permanent.
func waitInQueue(c caller, w *waiter) (*Hold, error) {
	if w.ctx.Err() == nil && c.acquire(w.ctx, w) {
		return w.result.hold, nil
	}
	return nil, c.callError(w)
}

// waitUntilDurable is waitInQueue, but retries if too few replicas acknowledge a grant.
func waitUntilDurable(c caller, w *waiter) (*Hold, error) {
	for delay := pollBackoff; ; w.reset() {
		h, err := waitInQueue(c, w)
		if !errors.Is(err, ErrNotDurable) {
			return h, err
		}
		c.observers().waiting(w)
		c.log().warn("warlock: too few replicas have the lock; retrying", err)
		<-time.After(delay.NextJittered())
	}
}

// tryOnce makes one attempt. It returns nil, nil if the lock is busy.
func tryOnce(c caller, w *waiter) (*Hold, error) {
	switch {
	case c.attempt(w):
		return w.result.hold, nil
	case w.result.err == nil && w.ctx.Err() == nil:
		return nil, nil
	}
	return nil, c.callError(w)
}

// tryRepeatedly makes up to Attempts attempts, RetryInterval apart.
func tryRepeatedly(c caller, w *waiter) (*Hold, error) {
	done := c.cfg.track() // except between attempts
	defer func() { done() }()
	for n := 1; ; n++ {
		previous := w.result
		switch {
		case c.attempt(w):
			return w.result.hold, nil
		case n > 1 && w.ctx.Err() != nil && errors.Is(w.result.err, errCutShort):
			w.result = previous
			return nil, c.callError(w)
		case w.result.permanent || w.ctx.Err() != nil:
			return nil, c.callError(w)
		case n == c.opts.Attempts:
			return nil, c.attemptsError(w)
		}
		c.observers().waiting(w)
		if w.result.err != nil {
			c.log().requestFailed(w.result.err)
		}
		timer := c.cfg.clock.NewTimer(c.cfg.RetryInterval)
		done()
		select {
		case <-timer.Chan():
		case <-w.ctx.Done():
		}
		done = c.cfg.track()
		timer.Stop()
		if w.ctx.Err() != nil {
			return nil, c.callError(w)
		}
		w.reset()
		w.firstRefusal = 0 // a refusal must not hide that later attempts have failed
	}
}

// attempt is acquire without waiting for other holders.
func (c caller) attempt(w *waiter) bool {
	if w.ctx.Err() != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(w.ctx, c.cfg.replyTimeout()) // a connection may hang
	defer cancel()
	w.try = true
	locked := c.acquire(ctx, w)
	if w.ctx.Err() == nil && errors.Is(w.result.err, errCutShort) { // it has had all its time
		w.result.err = errNoReply
	}
	return locked
}

// A maxWaitError is the cause of a context that MaxWait has canceled.
type maxWaitError time.Duration

func (e maxWaitError) Error() string { return "wait timed out after " + time.Duration(e).String() }

// withMaxWait returns a copy of ctx that is canceled after d on g's clock, or ctx if d is 0.
// The caller must call stop when it has finished waiting.
func (g *group) withMaxWait(ctx context.Context, d time.Duration) (limited context.Context, stop func()) {
	if d == 0 {
		return ctx, func() {}
	}
	limited, cancel := context.WithCancelCause(ctx)
	var stopped chan struct{}
	if g.hooks.Track != nil { // hold the fake clock back until the call has given up
		stopped = make(chan struct{})
	}
	timer := g.clock.AfterFunc(d, func() {
		if cancel(maxWaitError(d)); stopped != nil {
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
