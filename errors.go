package warlock

import (
	"fmt"
	"strconv"
	"time"

	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/remote"
)

// The conditions that callers tell apart, with [errors.Is]. A returned error
// says more, and names the key. It also wraps a context's own error, and
// go-redis's.
var (
	// ErrNotAcquired says that the lock was busy: for [TryAcquire], for all attempts of
	// [WithRetry], or for the time of [WithMaxWait]. A [BusyError] beside it says who
	// had the lock.
	ErrNotAcquired = lock.ErrNotAcquired

	// ErrUnavailable says that Redis could not be reached, or was in trouble,
	// when it was last asked. So it is not known whether the lock is free. A
	// wait that ended with its context then returns it beside the context's own
	// error. When tries, or the time to wait, are used up then, it stands in place
	// of ErrNotAcquired.
	ErrUnavailable = lock.ErrUnavailable

	// ErrNotDurable says that too few replicas had the lock in time, see [WithReplicas].
	// The lock is not held. Waiting may help. LockContext returns it before its context
	// ends, and Lock tries again.
	ErrNotDurable = lock.ErrNotDurable

	// ErrBadKey says that a key, or the id of a [Keyed], cannot be used.
	ErrBadKey = lock.ErrBadKey

	// ErrNotHeld says that the lock is not held through this Mutex or Lock, or not by
	// this ID.
	ErrNotHeld = lock.ErrNotHeld

	// ErrLeaseLost says that the lease ended before the lock was unlocked: it
	// ran out, or its key was deleted or overwritten.
	ErrLeaseLost = lock.ErrLeaseLost
)

// A BusyError says who had the lock that a call did not get, as of when it was last
// asked for. [errors.As] finds it in an [ErrNotAcquired], and in the error of a wait
// that ended with its context, if it is known who had the lock. The target may be of
// type *BusyError or BusyError.
type BusyError struct {
	Key    string
	Holder string // the ID of one holder; others may read, or have permits, beside it
	Owner  string // whom the ID names, see [WithOwner]; empty: not known

	// Remaining is for how much longer the holder's lease lasts unless it is
	// renewed. It is negative if the lease never ends.
	Remaining time.Duration
}

func newBusyError(key, holder, owner string, remaining time.Duration) error {
	return &BusyError{key, holder, owner, remaining}
}

// Error names the holder, and says what is left of its lease. It leaves the key to
// the error around it. If the key has a value that is no lock's, Error says only that.
func (e BusyError) Error() string {
	if e.Owner == "" && lock.IsData(e.Holder, e.Remaining) {
		return "the key holds data, not a lock: use another key, or delete the value"
	}
	who := e.Owner
	if who == "" {
		who = strconv.Quote(e.Holder)
	}
	held := "held by " + who
	if remote.LimitOf(e.Holder) > 0 {
		held = "a permit is " + held
	}
	switch d := e.Remaining; {
	case d < 0: // a lock of this library, whose key was made to persist
		return held + ", whose lease never expires"
	case d < time.Second:
		return fmt.Sprintf("%s, whose lease has %d ms left", held, d.Milliseconds())
	case d < 2*time.Minute:
		return fmt.Sprintf("%s, whose lease has %.1f s left", held, d.Seconds())
	default:
		return fmt.Sprintf("%s, whose lease has %v left", held, d.Round(time.Second))
	}
}

// As lets [errors.As] find a BusyError, too.
func (e *BusyError) As(target any) bool {
	value, ok := target.(*BusyError)
	if ok {
		*value = *e
	}
	return ok
}
