// Package lease keeps one lease of a lock on the holder's side. The lease is
// held until it is released or lost, and renewed meanwhile.
//
// A holder relies on three invariants:
//
//  1. The server never ends a lease before the holder does. Each request that
//     was answered with yes allows one deadline: the time when it was sent,
//     plus its ttl, less a margin for clocks of different rates. The lease's
//     deadline is the latest of these. The server counts the ttl from when it
//     runs the request, which is later. All times are the holder's own and
//     monotonic.
//  2. A lease that has ended never comes back, and its context is done. A
//     method that finds a lease past its deadline ends it at once. So a process
//     that wakes up after a stop sees the loss before it can act.
//  3. While a lease is held, its timer is armed, for the deadline or earlier.
//     It is armed anew before a renewal is sent. So a request that hangs delays
//     neither the next renewal nor the end.
package lease

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/jitter"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

var (
	// ErrLost says that a lease ran out or was taken away.
	ErrLost = errors.New("warlock: lease lost")

	// ErrTaken is an ErrLost: the lock turned out to be free, or another ID's.
	ErrTaken = fmt.Errorf("%w: the key was deleted or taken by another holder", ErrLost)

	// ErrRenewalFailed is an ErrLost: the lease ran out after its last renewal failed.
	// It is wrapped together with the error of that renewal.
	ErrRenewalFailed = fmt.Errorf("%w: the last renewal failed", errRanOut)

	errRanOut  = fmt.Errorf("%w: it expired before a renewal succeeded", ErrLost)
	errExpired = fmt.Errorf("%w: it expired, and renewal is disabled", ErrLost)
	errMaxHold = fmt.Errorf("%w: the WithMaxHold limit was reached", ErrLost)
)

// A lease is renewed after 1/3 of its ttl. If that is not answered, it is
// renewed again after each further 1/6: three more times.
const (
	renewDivisor = 3
	retryDivisor = 6
)

// Margin returns how much earlier than the server the holder ends a lease of
// ttl. It is 1 % for clocks of different rates, and 2 ms because the server
// rounds expiries (as in the Redlock algorithm,
// https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/).
func Margin(ttl time.Duration) time.Duration { return ttl/100 + 2*time.Millisecond }

// Config say how a lease is kept.
type Config struct {
	Clock   clockwork.Clock
	TTL     time.Duration
	Renewer Renewer

	// RenewFor is how long a holder's lease is renewed, counted from when the
	// hold began. 0: never; negative: for as long as the lease is held.
	RenewFor time.Duration

	// Timers are the Clock itself, or timers that many leases share.
	Timers Timers

	// Jitter is the longest time by which a renewal is sent early. The actual
	// time is random, so leases that began together are renewed apart.
	Jitter time.Duration
}

// Timers call f after d, as a clock does. f does not block.
type Timers interface {
	AfterFunc(d time.Duration, f func()) clockwork.Timer
}

// A Renewer keeps the lease's other side.
type Renewer interface {
	// Renew asks the server to let the lease live for ttl. waiting is passed on
	// to the caller of Extend. err is nil, protocol.ErrNotHeld, or an error
	// after which it is not known whether the lease was renewed.
	Renew(ctx context.Context, ttl time.Duration) (waiting bool, err error)

	// RenewAsync is Renew for a caller that does not wait. It calls done with
	// the error, before or after it returns. It may end the lease instead.
	RenewAsync(ctx context.Context, ttl time.Duration, done func(error))

	// OnRenewal takes in what came of a renewal: what was left of the lease when
	// the answer came, or an error after which it is tried again.
	OnRenewal(left time.Duration, err error)

	// OnLost takes in that a renewal, or the time, has ended the lease, for the
	// reason err. It reports whether that concerns a holder, who may read of it in
	// the log.
	OnLost(err error) (concerns bool)

	// Log records a problem for the log. It returns a function that writes the line, or
	// nil if none is due.
	Log(message string, err error) (write func())
}

// A Lease is what a Server has granted until its release or loss. Its methods
// may be called concurrently.
type Lease struct {
	terms Config
	start time.Time

	// validUntil is the deadline, in ns after start, for readers without mu. It
	// is in the past once the lease has ended.
	validUntil   atomic.Int64
	lossReported atomic.Bool

	mu          sync.Mutex      // guards the following; not held over a call of the Server
	ended       error           // why: an ErrLost, or protocol.ErrNotHeld after a release; nil while held
	deadline    time.Time       // never goes back
	renewAt     time.Time       // when the next renewal is due
	renewalsEnd time.Time       // no renewal from then on; zero: no such time
	timer       clockwork.Timer // calls tick; nil unless held
	unanswered  error           // the error of the last renewal; nil: it was answered

	ctx   context.Context // ends with the lease; nil until it is needed
	end   context.CancelCauseFunc
	bound list.List // of context.CancelCauseFunc, see Bind
}

// Start makes the zero Lease l the lease that was granted to a request sent at sent.
// If the answer came too late, it returns ErrLost, and l must not be used.
func (l *Lease) Start(terms Config, sent time.Time) error {
	l.terms, l.start = terms, sent
	l.mu.Lock()
	defer l.mu.Unlock()
	now := terms.Clock.Now()
	l.prolongLocked(sent, terms.TTL)
	if !now.Before(l.deadline) {
		return errRanOut
	}
	if terms.RenewFor > 0 {
		l.renewalsEnd = sent.Add(terms.RenewFor)
	}
	l.timer = terms.Timers.AfterFunc(l.nextLocked().Sub(now), l.tick)
	return nil
}

// Context returns a context that ends with the lease. Its cause is an ErrLost
// if the lease was lost, and context.Canceled if it was released.
func (l *Lease) Context() context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.checkLocked(l.terms.Clock.Now())
	return l.contextLocked()
}

func (l *Lease) contextLocked() context.Context {
	if l.ctx == nil {
		l.ctx, l.end = context.WithCancelCause(context.Background())
		if l.ended != nil {
			l.end(l.causeLocked())
		}
	}
	return l.ctx
}

// causeLocked returns the cause of the lease's context.
func (l *Lease) causeLocked() error {
	if l.ended == protocol.ErrNotHeld {
		return context.Canceled
	}
	return l.ended
}

// Deadline returns when the lease ends unless it is renewed.
func (l *Lease) Deadline() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.deadline
}

// Extend makes the lease live for at least ttl from now. waiting is what the
// Server returned. err is an ErrLost, or protocol.ErrNotHeld after a release.
// Any other error leaves the lease as it was.
func (l *Lease) Extend(ctx context.Context, ttl time.Duration) (waiting bool, err error) {
	sent := l.terms.Clock.Now()
	if err := l.errAt(sent); err != nil {
		return false, err
	}
	waiting, err = l.terms.Renewer.Renew(ctx, ttl)
	_, err = l.takeAnswer(sent, ttl, err)
	return waiting, err
}

// Release ends the lease on the holder's side. The caller then frees the lock
// on the server, and has time until the deadline. Release returns nil if the
// lease was valid, an ErrLost if it was lost before, and protocol.ErrNotHeld if
// it was released before.
func (l *Lease) Release() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.checkLocked(l.terms.Clock.Now())
	if l.ended != nil {
		return l.ended
	}
	l.endLocked(protocol.ErrNotHeld)
	return nil
}

// MarkTaken ends the lease as a renewal does that finds it taken: the server has granted the
// lock to another. It does nothing if the lease has ended. It tells the Server in the
// background, so the caller may hold a mutex that the Server needs.
func (l *Lease) MarkTaken() {
	_, err := l.takeAnswer(time.Time{}, 0, protocol.ErrNotHeld)
	go l.report(err)
}

// CanAddHolder reports whether one more holder may use the lease at now: it is held,
// and its renewals have not ended. It changes nothing.
func (l *Lease) CanAddHolder(now time.Time) bool {
	if l.terms.RenewFor <= 0 { // the usual case, for which many readers ask
		return l.validAt(now)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ended == nil && now.Before(l.deadline) && !l.renewalsEndedLocked(now)
}

// AddHolder takes in that one more holder uses the lease, if it is held. The time for
// which the lease is renewed counts anew from now, also if it has ended.
func (l *Lease) AddHolder(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.terms.RenewFor > 0 && l.ended == nil && now.Before(l.deadline) {
		l.renewalsEnd = now.Add(l.terms.RenewFor)
		l.armLocked(now) // the timer may be armed for a later time
	}
}

// Err returns nil while the lease is held, an ErrLost if it was lost, and
// protocol.ErrNotHeld if it was released.
func (l *Lease) Err() error {
	now := l.terms.Clock.Now()
	if l.validAt(now) {
		return nil
	}
	return l.errAt(now)
}

// validAt reports whether the lease is held at now.
func (l *Lease) validAt(now time.Time) bool {
	return int64(now.Sub(l.start)) < l.validUntil.Load()
}

// errAt returns why the lease is not held at now, or nil.
func (l *Lease) errAt(now time.Time) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.checkLocked(now)
	return l.ended
}

// endLocked ends the lease, for the reason err.
func (l *Lease) endLocked(err error) {
	l.ended = err
	l.validUntil.Store(math.MinInt64)
	l.timer.Stop()
	l.timer = nil
	if l.end != nil {
		l.end(l.causeLocked())
	}
	l.cancelBoundLocked(l.causeLocked())
}

// checkLocked ends the lease if its deadline has passed.
func (l *Lease) checkLocked(now time.Time) {
	if l.ended != nil || now.Before(l.deadline) {
		return
	}
	switch {
	case l.terms.RenewFor == 0:
		l.endLocked(errExpired)
	case l.renewalsEndedLocked(now):
		l.endLocked(errMaxHold)
	case l.unanswered != nil:
		l.endLocked(fmt.Errorf("%w: %w", ErrRenewalFailed, l.unanswered))
	default:
		l.endLocked(errRanOut)
	}
}

// prolongLocked moves the deadline for a request that was sent at sent, for
// ttl, and answered with yes.
func (l *Lease) prolongLocked(sent time.Time, ttl time.Duration) {
	d := sent.Add(ttl - Margin(ttl))
	if !d.After(l.deadline) {
		return
	}
	l.deadline = d
	l.validUntil.Store(int64(d.Sub(l.start)))
	// A renewal is due when as much of the lease is left as 1/3 after the start
	// of an ordinary one.
	ordinary := min(ttl, l.terms.TTL)
	l.renewAt = sent.Add(ttl - ordinary + ordinary/renewDivisor - l.randomSpread())
}

// randomSpread returns by how much the next renewal is sent early. The minimum covers the
// time that the renewal may wait for a batch, so that it still leaves by a third of the ttl.
func (l *Lease) randomSpread() time.Duration {
	if l.terms.Jitter == 0 {
		return 0
	}
	least := l.terms.Jitter / 8
	return least + jitter.Of(l.terms.Jitter-least)
}

// nextLocked returns when the lease is to be renewed, or else ends.
func (l *Lease) nextLocked() time.Time {
	renews := l.terms.RenewFor != 0 && !l.renewalsEndedLocked(l.renewAt)
	if !renews || l.deadline.Before(l.renewAt) {
		return l.deadline
	}
	return l.renewAt
}

// armLocked arms the timer for that time.
func (l *Lease) armLocked(now time.Time) { l.timer.Reset(l.nextLocked().Sub(now)) }

// renewalsEndedLocked reports whether renewals have ended by t.
func (l *Lease) renewalsEndedLocked(t time.Time) bool {
	return !l.renewalsEnd.IsZero() && !t.Before(l.renewalsEnd)
}

// tick runs on the timer's goroutine, at least once each time the timer is
// armed.
func (l *Lease) tick() {
	sent := l.terms.Clock.Now()
	ctx, err := l.schedule(sent)
	if ctx == nil {
		l.report(err)
		return
	}
	l.terms.Renewer.RenewAsync(ctx, l.terms.TTL, func(answer error) {
		left, err := l.takeAnswer(sent, l.terms.TTL, answer)
		if !errors.Is(err, ErrLost) && !errors.Is(err, protocol.ErrNotHeld) {
			l.terms.Renewer.OnRenewal(left, err)
		}
		l.report(err)
	})
}

// schedule arms the timer for the next time. It returns a context if a renewal
// is due now, and an error if the lease has ended.
func (l *Lease) schedule(now time.Time) (renewal context.Context, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.checkLocked(now)
	if l.ended != nil {
		return nil, l.ended
	}
	if next := l.nextLocked(); next.Equal(l.renewAt) && !now.Before(next) {
		l.renewAt = now.Add(l.terms.TTL / retryDivisor)
		renewal = l.contextLocked()
	}
	l.armLocked(now)
	return renewal, nil
}

// takeAnswer takes in the answer to a request for ttl that was sent at sent. It
// returns what was left of the lease, and the answer, or why the lease has ended.
func (l *Lease) takeAnswer(
	sent time.Time, ttl time.Duration, answer error,
) (left time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.terms.Clock.Now()
	l.checkLocked(now)
	switch {
	case l.ended != nil:
		return 0, l.ended
	case errors.Is(answer, protocol.ErrNotHeld):
		l.endLocked(ErrTaken)
		return 0, ErrTaken
	case answer != nil:
		l.unanswered = send.WithoutRepanic(answer)
		return 0, answer
	}
	left, l.unanswered = l.deadline.Sub(now), nil
	l.prolongLocked(sent, ttl)
	l.armLocked(now)
	return left, nil
}

// report logs the outcome of a renewal, on a goroutine of its own: the logger's
// handler may block. It reports the loss of the lease once: several renewals may
// find it.
func (l *Lease) report(err error) {
	lost := errors.Is(err, ErrLost)
	if lost && (l.lossReported.Swap(true) || !l.terms.Renewer.OnLost(err)) {
		return
	}
	var write func()
	switch {
	case err == nil, errors.Is(err, protocol.ErrNotHeld): // ErrNotHeld: it was released meanwhile
		return
	case lost:
		write = l.terms.Renewer.Log("warlock: lease lost while the lock was held", err)
	default:
		write = l.terms.Renewer.Log("warlock: renewal failed; retrying", err)
	}
	if write != nil {
		go write()
	}
}
