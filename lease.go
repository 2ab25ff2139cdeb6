package warlock

import (
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/lock"
)

// A Lease represents one hold of a lock, from acquisition until release or loss.
// Its methods may be called concurrently, and after it has ended.
type Lease lock.Hold

func (l *Lease) hold() *lock.Hold {
	if l == nil {
		panic("warlock: nil *Lease: the lock is not held, or the context did not come from Do; " +
			"under DoAll, call Keyed.Lease(id) instead of LeaseFrom")
	}
	return (*lock.Hold)(l)
}

// LeaseFrom returns the lease of the Do, TryDo or RDo call that ctx derives from.
// It returns nil for any other context, including one from [Keyed.DoAll], which
// holds several leases.
func LeaseFrom(ctx context.Context) *Lease { return (*Lease)(lock.HoldFrom(ctx)) }

// WhileHeld returns a context for work that should stop only if its lock is lost.
// Call it with the context that Do, TryDo, RDo or DoAll passes to its function. The
// result has the same values, but ignores the caller's cancellation and deadline.
//
// It is canceled when the function returns, or with the cause [ErrLeaseLost] when a
// lease of that call is lost. If the call was made under another lock's context, it
// also ends when that lock is lost or unlocked. A job that was detached with
// [context.WithoutCancel] outlives that unlock.
//
// WhileHeld returns any other context unchanged, even if the caller holds a lock.
// After Lock, TryLock or LockAll, use [Lease.Context].
func WhileHeld(ctx context.Context) context.Context { return lock.WhileHeld(ctx) }

// ID returns the lease ID, which for an exclusive lock is the value of its key in
// Redis. Any process can pass it to [Release] or [Extend].
//
// Call ID before unlocking; later it may return an ID that holds nothing. It makes
// the unlock go to Redis, which is slower than passing the lock to another
// goroutine.
func (l *Lease) ID() string { return l.hold().ID() }

// Fence returns the fencing token. It is higher than the token of every earlier
// acquisition of the key, and less than 2^53. Send it with each write, and have the
// storage reject a token that is lower than one it has seen, as the [guide] shows.
//
// [guide]: https://github.com/warlock-go/warlock/blob/main/docs/guide.md#fencing-tokens
func (l *Lease) Fence() int64 { return l.hold().Fence() }

// Context returns a context that is canceled when the lease ends, at the latest
// at its deadline, even if Redis is not responding. Its [context.Cause] is
// [ErrLeaseLost] if the lease was lost, and [context.Canceled] if it was
// released.
func (l *Lease) Context() context.Context { return l.hold().Context() }

// Wanted returns a channel that is closed when this lease blocks a waiter in any
// process. Tries do not count. Use it for work that can yield, but not to make a
// leader step down, because a standby is always waiting.
//
// A waiter that shares the holder's lock is noticed at once. Any other is noticed
// just after the next renewal, so never with [WithoutRenewal].
func (l *Lease) Wanted() <-chan struct{} { return l.hold().Wanted() }

// Deadline returns the local time at which the lease ends unless it is renewed.
// It counts from before the request was sent, on the monotonic clock, and is
// early by 1% of the TTL plus 2 ms to allow for clock drift.
func (l *Lease) Deadline() time.Time { return l.hold().Deadline() }

// Extend makes the lease last at least ttl from now; it never shortens it. The
// next renewal is postponed until two thirds of the lock's own TTL remain, and
// until then the holder will not notice if the lock is taken away.
//
// Extend returns [ErrLeaseLost] or [ErrNotHeld] if the lease has ended. After
// any other error the lease is unchanged.
func (l *Lease) Extend(ctx context.Context, ttl time.Duration) error {
	return l.hold().Extend(ctx, ttl)
}
