package lock

import (
	"context"
	"errors"
	"fmt"
	"sync"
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
	errNilContext = errors.New("warlock: nil Context")
	errNilFunc    = errors.New("warlock: nil function")
)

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

// callError returns the error for a call that failed, or whose context is done.
func (c caller) callError(w *waiter) error {
	op := opNames[w.mode].lock
	r := &w.result
	if errors.Is(r.err, errNoReply) {
		r.err = withReason(r.err, c.backend)
	}
	if r.permanent || w.ctx.Err() == nil {
		return c.backend.WrapError(op, r.err)
	}
	r.refusal.left = c.cfg.group.releases.Released.Has(r.refusal.holder)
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
	op := opNames[w.mode].lock
	n := "1 attempt"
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

// withHolder adds the holder to err, if one was seen. It does not name one that has left.
func (c caller) withHolder(err error, r refusal) error {
	if c.opts.BusyError == nil || r.holder == "" {
		return err
	}
	if r.left {
		r = refusal{permits: r.permits, limit: r.limit}
	}
	if r.remaining > 0 {
		r.remaining = max(0, r.remaining-c.cfg.clock.Since(r.at))
	}
	return &holderError{err: err, key: c.backend.Key(), refusal: r, newBusy: c.opts.BusyError}
}

// Most refusals are only passed to errors.Is, so these two errors do all other work on demand.

// A refusedError is ErrNotAcquired for one operation and key.
type refusedError struct{ op, key string }

func (e refusedError) Unwrap() error { return ErrNotAcquired }
func (e refusedError) Error() string {
	return fmt.Sprintf("%v (%s %s)", ErrNotAcquired, e.op, protocol.Quote(e.key))
}

// A holderError is the result of withHolder.
type holderError struct {
	err     error // the call's error
	key     string
	refusal refusal
	newBusy BusyErrorFunc

	once sync.Once
	busy error // see holder
}

// holder returns the error that describes the holder.
func (e *holderError) holder() error {
	e.once.Do(func() {
		r := e.refusal
		e.busy = e.newBusy(e.key, r.holder, protocol.OwnerOf(r.holder), r.remaining)
	})
	return e.busy
}

func (e *holderError) Is(target error) bool { return errors.Is(e.err, target) }
func (e *holderError) Unwrap() []error      { return []error{e.err, e.holder()} }
func (e *holderError) Error() string {
	text := fmt.Sprintf("%v: %s%v", e.err, e.refusal.occupancy(), e.holder())
	if e.refusal.stuck {
		return text + ", " + stuckHolder
	}
	return text
}

// stuckHolder follows the name of a holder that blocks only its own process.
const stuckHolder = "this process, in which a goroutine has lost its lease but has not unlocked"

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
	if ctx == nil {
		return errNilContext
	}
	_, err := send.Wait(ctx, f)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil && errors.Is(err, ctx.Err()):
		return b.WrapContextError(ctx, op, withReason(errNoReply, b))
	}
	return b.WrapError(op, repanic(err))
}
