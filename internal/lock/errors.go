package lock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// opNames has the names of each mode's operations in errors, and its methods in the log.
var opNames = [...]struct{ lock, unlock, tryMethod, unlockMethod string }{
	Write:  {"lock", "unlock", "TryLock", "Unlock"},
	Read:   {"lock", "read-unlock", "TryRLock", "RUnlock"},
	Permit: {"acquire", "release", "TryAcquire", "Release"},
}

var errUnlocked = [...]error{
	Permit: fmt.Errorf("%w: release of a semaphore with no permit held; "+
		"the usual cause is a Release after an Acquire or TryAcquire that failed", ErrNotHeld),
	Write: fmt.Errorf("%w: unlock of an unlocked mutex; "+
		"the usual cause is an Unlock after a LockContext or TryLock that failed", ErrNotHeld),
	Read: fmt.Errorf("%w: read-unlock of a mutex that is not read-locked; "+
		"the usual cause is an RUnlock after an RLockContext or TryRLock that failed", ErrNotHeld),
}

var (
	errNoReply = errors.New("no reply from Redis yet")

	// errCutShort is the errNoReply of a wait that ended before the reply was overdue. That says
	// nothing about Redis, so a call reports it only if it has not found the lock busy before.
	errCutShort = fmt.Errorf("%w", errNoReply)
)

// noReplySince returns the error for giving up on a reply that has been awaited since then.
func noReplySince(since time.Time) error {
	if !since.IsZero() && time.Since(since) >= unresponsiveAfter {
		return errNoReply
	}
	return errCutShort
}

// withReason adds to err, which says that b has not replied, why b is unreachable, if it is.
func withReason(err error, b backend) error {
	if why := b.Unreachable(); why != nil {
		return fmt.Errorf("%w: %w", err, why)
	}
	return err
}

// A lastResult is what Redis last said about a lock. Errors of calls are built
// from it, but only from the parts that a call has itself waited for.
type lastResult struct {
	err       error // of the last request; nil if it was granted or refused
	refusal   refusal
	refusals  uint64 // number of refusals so far
	outcomes  uint64 // number of requests that have ended, in any way
	contended bool   // the last request found a holder or other waiters

	awaitedSince      time.Time // real time since which a reply is outstanding, or zero
	unrecognizedSince time.Time // when a run of unrecognized error replies began, or zero
}

// A refusal describes the holder that a waiter had to wait for.
type refusal struct {
	holder    string        // ID of one holder, or "" if unknown
	remaining time.Duration // time left of its lease; negative if it never expires
	at        time.Time

	permits, limit int // for a semaphore, the permits held and the limit, or 0 if unknown
}

// unrecognizedTimeout is how long an unrecognized error reply counts as transient.
const unrecognizedTimeout = 3 * time.Second

// record stores the outcome of a request, and reports whether err is permanent.
func (r *lastResult) record(now time.Time, err error) (permanent bool) {
	kind := protocol.KindOf(err)
	if kind != protocol.KindUnrecognized {
		r.unrecognizedSince = time.Time{}
	} else if r.unrecognizedSince.IsZero() {
		r.unrecognizedSince = now
	}
	r.err, r.awaitedSince = err, time.Time{}
	r.outcomes++
	return kind == protocol.KindPermanent || errors.Is(err, ErrNotDurable) ||
		kind == protocol.KindUnrecognized && now.Sub(r.unrecognizedSince) >= unrecognizedTimeout
}

func (l *Lock) recordRefusalLocked(r refusal) {
	if l.watchdog.holder == "" { // its timer started before the first reply
		l.watchdog.holder = r.holder
	}
	l.last.refusal = r
	l.last.refusals++
}

// recordInterimLocked records a refusal after which p's request goes on, for the calls
// that give up meanwhile.
func (l *Lock) recordInterimLocked(p *pendingAcquire, reply protocol.AcquireReply) {
	if p.round <= 1 { // the error is an earlier ID's
		l.last.err = nil
	}
	l.recordRefusalLocked(p.refusalOf(reply, l.cfg.clock.Now()))
}

// collectRefusalLocked records the refusal that p's unfinished request has received, if any.
func (l *Lock) collectRefusalLocked(p *pendingAcquire) {
	if reply := p.status.Refusal.Load(); reply != nil {
		l.recordInterimLocked(p, *reply)
	}
}

func (p *pendingAcquire) refusalOf(reply protocol.AcquireReply, now time.Time) refusal {
	return refusal{
		holder: reply.Holder, remaining: reply.Remaining, at: now,
		permits: reply.Permits, limit: p.limit,
	}
}

// firstRefusalLocked returns the number of the first refusal that concerns a new call. The
// last one still does while the process waits because of it.
func (l *Lock) firstRefusalLocked() uint64 {
	if p := l.state.pending; p != nil && p.position > 0 || l.state.checkDelayed {
		return l.last.refusals
	}
	return l.last.refusals + 1
}

// currentHolderLocked returns the holder as far as this process knows.
func (l *Lock) currentHolderLocked() refusal {
	if g := l.state.grant; g != nil && g.holders > 0 {
		return g.asRefusal()
	}
	return l.last.refusal
}

// asRefusal describes g as the holder that others have to wait for.
func (g *grant) asRefusal() refusal {
	now := g.lock.cfg.clock.Now()
	return refusal{holder: g.remote.id, remaining: max(0, g.lease.Deadline().Sub(now)), at: now}
}

// explainLocked stores in w.result why w does not have the lock: the holder, or
// the error of the last request. It reports whether either is known.
func (l *Lock) explainLocked(w *waiter) (known bool) {
	w.result.err, w.result.refusal = nil, refusal{}
	if l.state.grant.excludes(w.mode) {
		w.result.refusal = l.currentHolderLocked()
		return true
	}
	w.result.err = l.last.err
	if l.last.refusals >= w.firstRefusal {
		w.result.refusal = l.last.refusal
		if errors.Is(w.result.err, errCutShort) {
			w.result.err = nil
		}
		return true
	}
	return w.result.err != nil
}

// explainFailureLocked is explainLocked for a waiter that the state machine has failed.
func (l *Lock) explainFailureLocked(w *waiter) {
	l.explainLocked(w)
	if !w.try { // it fails only on a permanent error, so the holder does not matter
		w.result.err = l.last.err
	}
	w.result.permanent = !w.try || protocol.IsPermanent(w.result.err)
}

// explainGiveUpLocked is explainLocked for a waiter that gives up, perhaps with
// a request in flight. It blames Redis if nothing is known or a reply is overdue.
func (l *Lock) explainGiveUpLocked(w *waiter) {
	if p := l.state.pending; p != nil && p.inFlight {
		l.collectRefusalLocked(p)
	}
	known := l.explainLocked(w)
	silence := noReplySince(l.last.awaitedSince)
	overdue := silence != errCutShort && !l.state.grant.excludes(w.mode)
	failed := w.result.err != nil && !errors.Is(w.result.err, errCutShort)
	if !known || overdue && !failed {
		w.result.err = silence
	}
	w.result.err = send.WithoutRepanic(w.result.err)
}

// callError returns the error for a call that failed, or whose context is done.
func (c caller) callError(w *waiter) error {
	op, r := opNames[w.mode].lock, &w.result
	if errors.Is(r.err, errNoReply) {
		r.err = withReason(r.err, c.backend)
	}
	if r.permanent || w.ctx.Err() == nil {
		return c.backend.WrapError(op, r.err)
	}
	cause, timedOut := context.Cause(w.ctx).(maxWaitError)
	maxWait := time.Duration(cause)
	switch {
	case r.err != nil && timedOut:
		return c.backend.WrapError(op,
			fmt.Errorf("%w (tried for %v): %w", ErrUnavailable, maxWait, r.err))
	case r.err != nil:
		return c.backend.WrapContextError(w.ctx, op, r.err)
	case timedOut:
		err := fmt.Errorf("%w within %v", ErrNotAcquired, maxWait)
		return c.withHolder(c.backend.WrapError(op, err), r.refusal)
	}
	return c.withHolder(c.backend.WrapContextError(w.ctx, op, nil), r.refusal)
}

// A Busy records that an attempt found a lock busy, for a call that goes on to other locks.
type Busy struct {
	caller  caller
	refusal refusal
}

// Explain returns the error for a call that has failed with err. If ctx only ended before a
// later reply was due, that is the error of a wait for b's lock. b may be nil.
func (b *Busy) Explain(ctx context.Context, err error) error {
	if b == nil || ctx.Err() == nil || !errors.Is(err, errCutShort) {
		return err
	}
	return b.caller.callError(&waiter{mode: Write, ctx: ctx, result: result{refusal: b.refusal}})
}

// attemptsError returns the error for a call that has used all its attempts.
func (c caller) attemptsError(w *waiter) error {
	op, n := opNames[w.mode].lock, "1 attempt"
	if c.opts.Attempts > 1 {
		n = fmt.Sprint(c.opts.Attempts, " attempts")
	}
	if err := w.result.err; err != nil {
		return c.backend.WrapError(op, fmt.Errorf("%w (%s): %w", ErrUnavailable, n, err))
	}
	err := c.backend.WrapError(op, fmt.Errorf("%w in %s", ErrNotAcquired, n))
	return c.withHolder(err, w.result.refusal)
}

// A BusyErrorFunc returns an error that describes a holder: its ID, its owner,
// and the time left of its lease, which is negative if it never expires.
type BusyErrorFunc func(key, holder, owner string, remaining time.Duration) error

// withHolder adds the holder to err, if it is known.
func (c caller) withHolder(err error, r refusal) error {
	if c.opts.BusyError == nil || r.holder == "" {
		return err
	}
	remaining := r.remaining
	if remaining > 0 {
		remaining = max(0, remaining-c.cfg.clock.Since(r.at))
	}
	busy := c.opts.BusyError(c.backend.Key(), r.holder, protocol.OwnerOf(r.holder), remaining)
	return fmt.Errorf("%w: %s%w", err, r.occupancy(), busy)
}

// occupancy returns a clause that says how full a semaphore was, or "".
func (r refusal) occupancy() string {
	switch {
	case r.permits == 0:
		return ""
	case r.permits < r.limit:
		return fmt.Sprintf("%d of %d permits are held, and others are queued; ", r.permits, r.limit)
	case r.permits > r.limit:
		return fmt.Sprintf("%d permits are held, and the limit is %d; ", r.permits, r.limit)
	}
	return fmt.Sprintf("%d of %d permits are held; ", r.permits, r.limit)
}

// CallWithContext runs the Redis request f, but returns early when ctx is done.
// It wraps the error with op and the key.
func CallWithContext(ctx context.Context, b backend, op string, f func() error) error {
	_, err := send.Wait(ctx, f)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil && errors.Is(err, ctx.Err()):
		return b.WrapContextError(ctx, op, withReason(errNoReply, b))
	}
	return b.WrapError(op, repanic(err))
}
