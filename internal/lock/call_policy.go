package lock

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/lazyctx"
)

func (c caller) lockContext(ctx context.Context, mode Mode) (*Hold, error) {
	ctx, stop := c.cfg.group.withMaxWait(ctx, c.waitLimit.MaxWait)
	defer stop()
	p := waitInQueue
	if c.waitLimit.attempts() > 0 {
		p = tryRepeatedly
	}
	h, err := c.call(ctx, mode, p)
	return h, repanic(err)
}

// tryLock makes one attempt. It returns nil, nil if the lock is busy.
func (c caller) tryLock(ctx context.Context, mode Mode) (*Hold, error) {
	if !c.opts.observed() && c.queue.refuses(mode) && ctx.Err() == nil {
		return nil, nil
	}
	h, err := c.call(ctx, mode, tryOnce)
	return h, repanic(err)
}

// tryOrExplain is tryLock, but returns ErrNotAcquired and the holder if the lock is busy.
func (c caller) tryOrExplain(ctx context.Context, mode Mode) (*Hold, error) {
	var try *waiter
	h, err := c.call(ctx, mode, func(c caller, w *waiter) (*Hold, error) {
		try = w
		return tryOnce(c, w)
	})
	if h != nil || err != nil {
		return h, repanic(err)
	}
	refused := refusedError{op: opNames[mode].lock, key: c.backend.Key()}
	return nil, c.withHolder(refused, try)
}

// waitInQueue is the policy for caller.wait.
func waitInQueue(c caller, w *waiter) (*Hold, error) {
	if c.wait(w) {
		return w.result.hold, nil
	}
	return nil, c.callError(w)
}

// wait waits until w has the lock, its context is done, or an error is permanent.
func (c caller) wait(w *waiter) (locked bool) {
	w.enclosing = sectionOf(w.ctx)
	if end := waitDeadline(w.ctx); !end.IsZero() {
		w.end, w.length = end, time.Until(end)
	}
	return w.mayStart() && c.acquire(w.ctx, w)
}

// waitForever is waitInQueue for Lock, which panics on an error. It retries if too few
// replicas acknowledge a grant.
func waitForever(c caller, w *waiter) (*Hold, error) {
	w.panics = true
	for delay := claim.PollBackoff; ; w.reset() {
		h, err := waitInQueue(c, w)
		if !errors.Is(err, ErrNotDurable) {
			return h, err
		}
		c.emitWaiting(w)
		c.reporter().warn("warlock: too few replicas have the lock; retrying", err)
		<-time.After(delay.NextJittered())
	}
}

// tryOnce makes one attempt, which other tries may share. It returns nil, nil if the lock is busy.
func tryOnce(c caller, w *waiter) (*Hold, error) {
	if c.sharedAttempt(w) || w.foundBusy() {
		return w.result.hold, nil
	}
	return nil, c.callError(w)
}

// tryRepeatedly makes up to Attempts attempts, RetryInterval apart.
func tryRepeatedly(c caller, w *waiter) (*Hold, error) {
	done := c.cfg.group.track() // except between attempts
	defer func() { done() }()
	for n := 1; ; n++ {
		previous := w.result
		switch {
		case c.attempt(w, c.timeoutOfAttempt()):
			return w.result.hold, nil
		case n > 1 && w.ctx.Err() != nil && errors.Is(w.result.err, claim.ErrCutShort):
			w.result = previous
			return nil, c.callError(w)
		case w.result.permanent || w.ctx.Err() != nil:
			return nil, c.callError(w)
		case n == c.waitLimit.attempts():
			return nil, c.attemptsError(w, n)
		}
		c.emitWaiting(w)
		if w.result.err != nil {
			c.reporter().requestFailed(w.result.err)
		}
		done = c.cfg.pause(w.ctx, c.cfg.RetryInterval, done)
		if w.ctx.Err() != nil {
			return nil, c.callError(w)
		}
		w.reset()
		w.firstRefusal = 0 // a refusal must not hide that later attempts have failed
	}
}

// pause waits for d, or until ctx is done. The caller's work, which done ends, holds a fake clock
// back. pause ends it once the timer is set, and begins it again afterwards.
func (c *config) pause(ctx context.Context, d time.Duration, done func()) (doneAgain func()) {
	timer := c.clock.NewTimer(d)
	defer timer.Stop()
	done()
	select {
	case <-timer.Chan():
	case <-ctx.Done():
	}
	return c.group.track()
}

// timeoutOfAttempt returns the timeout for one attempt of a call whose context has its MaxWait.
func (c caller) timeoutOfAttempt() time.Duration {
	if c.waitLimit.MaxWait == NoWait {
		return c.tryTimeout()
	}
	return c.attemptTimeout()
}

// sharedAttempt is like attempt, but may be refused without a request of its own.
func (c caller) sharedAttempt(w *waiter) (locked bool) {
	g := c.cfg.group
	timeout := c.tryTimeout()
	if w.mode != Write || g.tries == nil || w.ctx.Err() != nil || c.queue.refuses(w.mode) {
		return c.attempt(w, timeout)
	}
	key := busy.TryKey{Key: c.backend.Key(), TTL: c.cfg.ttl}
	r := g.tries.Share(w.ctx, w, key, g.acquireLatency(), timeout, func(left time.Duration) bool {
		locked = c.attempt(w, left)
		return locked || w.foundBusy() && !w.result.refusal.Stuck
	})
	if r != nil {
		w.result.refusal = *r
		w.result.refusal.At = c.cfg.clock.Now() // the leader may have another clock
	}
	return locked
}

// NoWait leaves its attempt noWaitTimeout, and up to as much again for noWaitRoundTrips. Replacing
// silent TLS connections takes about 0.7 s and 13 round trips, so that fits if a round trip takes
// under 100 ms.
const (
	noWaitTimeout    = time.Second
	noWaitRoundTrips = 15
)

// tryTimeout returns attemptTimeout, limited by MaxWait. A try waits only for Redis, so this is
// real time.
func (c caller) tryTimeout() time.Duration {
	timeout := c.attemptTimeout()
	switch c.waitLimit.MaxWait {
	case 0:
		return timeout
	case NoWait:
		trips := min(noWaitRoundTrips*c.cfg.group.acquireLatency(), noWaitTimeout)
		return min(timeout, noWaitTimeout+trips+c.cfg.silentServerWait)
	}
	return min(timeout, c.waitLimit.MaxWait)
}

// attemptTimeout returns replyTimeout, unless the attempt may have to wait for another's reply
// before its own, and Redis is too far away for both to arrive in that time.
func (c caller) attemptTimeout() time.Duration {
	const roundTrips = 3 // one is in reserve
	timeout := c.cfg.replyTimeout()
	if needed := roundTrips * c.cfg.group.acquireLatency(); needed > timeout && !c.queue.unused() {
		return min(needed, 2*timeout)
	}
	return timeout
}

// attempt is acquire without waiting for other holders. It needs a timeout, because a connection
// may hang.
func (c caller) attempt(w *waiter, timeout time.Duration) bool {
	if !w.mayStart() {
		return false
	}
	ctx := w.ctx
	if deadline, ok := ctx.Deadline(); !ok || time.Until(deadline) > timeout {
		limited := lazyctx.WithTimeout(ctx, timeout)
		defer limited.Stop()
		ctx = limited
	}
	w.try = true
	w.end, _ = ctx.Deadline()
	return c.acquireOnce(ctx, w)
}

// acquireOnce is acquire for the try w. ctx is w.ctx, limited to the time of the attempt.
func (c caller) acquireOnce(ctx context.Context, w *waiter) bool {
	locked := c.acquire(ctx, w)
	if w.ctx.Err() == nil && errors.Is(w.result.err, claim.ErrCutShort) { // it has had all its time
		w.result.err = claim.ErrNoReply
	}
	return locked
}

// mayStart reports whether w's context has not ended. If MaxWait has ended it, w has had no time
// to ask, and must not report a busy lock.
func (w *waiter) mayStart() bool {
	if w.ctx.Err() == nil {
		return true
	}
	if _, timedOut := context.Cause(w.ctx).(maxWaitError); timedOut {
		w.result.err = claim.ErrCutShort
	}
	return false
}
