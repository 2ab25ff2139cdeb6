package lock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/guard"
	"github.com/warlock-go/warlock/internal/lazyctx"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// The sentinel errors, which package warlock exports and documents.
var (
	ErrNotHeld     = protocol.ErrNotHeld
	ErrUnavailable = protocol.ErrUnavailable
	ErrNotDurable  = protocol.ErrNotDurable
	ErrBadKey      = protocol.ErrBadKey
	ErrLeaseLost   = lease.ErrLost
	ErrNotAcquired = errors.New("warlock: lock not acquired")
)

// opNames has the names of each mode's operations in errors, and its methods in the log.
var opNames = [...]struct{ lock, unlock, tryMethod, unlockMethod string }{
	Write:  {"lock", "unlock", "TryLock", "Unlock"},
	Read:   {"lock", "read-unlock", "TryRLock", "RUnlock"},
	Permit: {"acquire", "release", "TryAcquire", "Release"},
}

var errUnlocked = [...]error{
	Permit: unlockedError("release of a semaphore with no permit held", "semaphore"),
	Write:  unlockedError("unlock of an unlocked mutex", "mutex"),
	Read:   unlockedError("read-unlock of a mutex that is not read-locked", "mutex"),
}

func unlockedError(what, kind string) error {
	return fmt.Errorf("%w: %s; the usual cause is that the call to lock it failed, or was made on "+
		"another %s with the same key: check its result, and use one value for both calls",
		ErrNotHeld, what, kind)
}

var (
	errReadLocked = fmt.Errorf(
		"%w: unlock of a mutex that is read-locked: use RUnlock after RLock", ErrNotHeld)
	errWriteLocked = fmt.Errorf(
		"%w: read-unlock of a mutex that is write-locked: use Unlock after Lock", ErrNotHeld)
)

var (
	errNilContext = errors.New("warlock: nil Context")
	errNilFunc    = errors.New("warlock: nil function")
)

// isCancellation reports whether a call under ctx lacks a reply only because it was canceled.
// lastErr is the error of its last request.
func isCancellation(ctx context.Context, b backend, lastErr error) bool {
	return errors.Is(lastErr, claim.ErrCutShort) && reasonOf(ctx) == canceled &&
		!b.HasFailed(claim.UnresponsiveAfter)
}

// noReplyError returns the error of the call op, whose ctx has ended while it waited for a reply.
func noReplyError(ctx context.Context, b backend, op string, since time.Time) error {
	err := claim.NoReplySince(since)
	if isCancellation(ctx, b, err) {
		return b.WrapContextError(ctx, op, nil)
	}
	return b.WrapContextError(ctx, op, withReason(err, b))
}

// withReason adds to err, which says that b has not replied, the likely cause, if one is known.
func withReason(err error, b backend) error {
	if why := b.WhyNoReply(); why != nil {
		return fmt.Errorf("%w: %w", err, why)
	}
	return err
}

// explainSilence is withReason for an error that says only that a request has had no reply.
func (c caller) explainSilence(err error) error {
	if errors.Is(err, claim.ErrNoReply) || errors.Is(err, send.ErrBehind) {
		return withReason(err, c.backend)
	}
	return err
}

// callError returns the error for a call that failed, or whose context is done.
func (c caller) callError(w *waiter) error {
	op := opNames[w.mode].lock
	r := &w.result
	if isCancellation(w.ctx, c.backend, r.err) {
		return c.backend.WrapContextError(w.ctx, op, nil)
	}
	r.err = c.explainSilence(r.err)
	if r.permanent || w.ctx.Err() == nil {
		return c.backend.WrapError(op, r.err)
	}
	r.refusal.Left = c.cfg.group.releases.Released.Has(r.refusal.Holder)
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
		return c.withHolder(c.backend.WrapError(op, err), w)
	}
	err := c.backend.WrapContextError(w.ctx, op, nil)
	if w.ctx.Err() == context.DeadlineExceeded && w.result.hasWaitedForHolder() {
		err = busyDeadlineError{err}
	}
	return c.withHolder(err, w)
}

// A busyDeadlineError is the error of a context's deadline, and also matches ErrNotAcquired.
type busyDeadlineError struct{ error }

func (e busyDeadlineError) Unwrap() error        { return e.error }
func (e busyDeadlineError) Is(target error) bool { return target == ErrNotAcquired }

// attemptsError returns the error for a call that has used all its attempts.
func (c caller) attemptsError(w *waiter, attempts int) error {
	op := opNames[w.mode].lock
	n := "1 attempt"
	if attempts > 1 {
		n = fmt.Sprint(attempts, " attempts")
	}
	if err := c.explainSilence(w.result.err); err != nil {
		return c.backend.WrapError(op, fmt.Errorf("%w (%s): %w", ErrUnavailable, n, err))
	}
	err := c.backend.WrapError(op, fmt.Errorf("%w in %s", ErrNotAcquired, n))
	return c.withHolder(err, w)
}

// withHolder adds the holder to err, if w has seen one. It does not name one that has left.
func (c caller) withHolder(err error, w *waiter) error {
	r := w.result.refusal
	if c.opts.BusyError == nil || r.Holder == "" {
		return err
	}
	if r.Left {
		r = busy.Refusal{Permits: r.Permits, Limit: r.Limit}
	}
	if r.Remaining > 0 {
		r.Remaining = max(0, r.Remaining-c.cfg.clock.Since(r.At))
	}
	r.BehindWriter = r.BehindWriter && w.mode == Read // a writer may have got a reader's refusal
	r.Reentered = r.Limit <= 1 && sectionOf(w.ctx).holdsID(r.Holder)
	return r.Wrap(err, c.backend.Key(), c.opts.BusyError)
}

// A refusedError is ErrNotAcquired for one operation and key. It builds its text on demand,
// because most are only passed to errors.Is.
type refusedError struct{ op, key string }

func (e refusedError) Unwrap() error { return ErrNotAcquired }
func (e refusedError) Error() string {
	return fmt.Sprintf("%v (%s %s)", ErrNotAcquired, e.op, protocol.Quote(e.key))
}

// CallWithContext runs the Redis request f, but returns early when ctx is done.
// It wraps the error with op and the key.
func CallWithContext(
	ctx context.Context, b backend, op string, f func(context.Context) error,
) error {
	if ctx == nil {
		return errNilContext
	}
	ctx, loan := lazyctx.Borrow(ctx)
	defer loan.Return()
	start := time.Now()
	_, err := guard.Wait(ctx, func() error { return f(ctx) })
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil && errors.Is(err, ctx.Err()):
		return noReplyError(ctx, b, op, start)
	}
	return b.WrapError(op, repanic(err))
}

// repanic returns err, unless it wraps the panic of a client hook. Such a panic
// travels as an error until the call has cleaned up, and resumes here.
func repanic(err error) error {
	guard.Repanic(err)
	return err
}
