package drive

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

// An Attempt runs an op and records the library's results in it. The caller
// supplies the timestamps, which may be real or simulated.
type Attempt struct {
	*checker.Op
	Locker locktest.Locker
	Held   Lease // nil until the lock is granted
}

// A Lease is a *warlock.Lease or a *warlock.Lock.
type Lease interface {
	ID() string
	Fence() int64
	Context() context.Context
	Deadline() time.Time
	Extend(ctx context.Context, ttl time.Duration) error
}

// Lease returns the current lease of the lock chosen by Use, or nil.
func (a *Attempt) Lease() Lease {
	if l := a.Locker.Lease(); l != nil {
		return l
	}
	return nil
}

// Use chooses the lock: a Mutex, an RWMutex, a Semaphore, or a string ID in
// keyed. The op takes a read lock if read is set and the lock supports it.
func (a *Attempt) Use(lock any, keyed *warlock.Keyed, read bool) {
	var reads locktest.Locker
	switch l := lock.(type) {
	case *warlock.Mutex:
		a.Kind, a.Locker = "Mutex", locktest.WriteLocker(l)
	case *warlock.RWMutex:
		a.Kind, a.Locker, reads = "RWMutex", locktest.WriteLocker(l), locktest.ReadLocker(l)
	case *warlock.Semaphore:
		a.Kind, a.Locker = "Semaphore", permitLocker(l)
	case string:
		a.Kind, a.Locker, reads = "Keyed",
			locktest.KeyedWriteLocker(keyed, l), locktest.KeyedReadLocker(keyed, l)
	}
	if read && reads.Exists() {
		a.Read, a.Locker = true, reads
	}
}

// Lock locks, or tries to if try is set, and reports whether it succeeded.
func (a *Attempt) Lock(ctx context.Context, try bool) (bool, error) {
	if try {
		return a.Locker.TryLockContext(ctx)
	}
	err := a.Locker.LockContext(ctx)
	return err == nil, err
}

// RecordProblem records unexpected behavior. Only the first problem is kept.
func (a *Attempt) RecordProblem(format string, args ...any) {
	if a.Problem == "" {
		a.Problem = fmt.Sprintf(format, args...)
	}
}

// RecordGrant records the lease, its ID and its token, and reports whether there is a lease.
func (a *Attempt) RecordGrant(at checker.Instant, held Lease) bool {
	a.Granted, a.Held = at, held
	if a.Held == nil {
		a.RecordProblem("it holds no lease")
		return false
	}
	a.ID = peekID(held)
	a.Token = held.Fence()
	return true
}

// peekID reads the ID from the library's fields. Calling ID would disable local hand-offs.
func peekID(held Lease) string {
	hold := reflect.ValueOf(held).Elem()
	if _, ok := held.(*warlock.Lock); ok {
		hold = hold.FieldByName("hold").Elem()
	}
	return hold.FieldByName("grant").Elem().FieldByName("remote").FieldByName("ID").String()
}

// RecordLoss records that the lease was lost. It returns false if that was already known.
func (a *Attempt) RecordLoss(at checker.Instant) bool {
	if a.Lost != 0 {
		return false
	}
	a.Lost, a.Taken = at, errors.Is(context.Cause(a.Held.Context()), lease.ErrTaken)
	return true
}

// RecordUnlock records the result of the unlocking call.
func (a *Attempt) RecordUnlock(at checker.Instant, err error) {
	a.Unlocked, a.Released = at, err == nil
	if errors.Is(err, warlock.ErrNotHeld) {
		a.RecordProblem("UnlockContext: %v", err)
	}
	if a.Read && !a.Single { // the error may be about another reader's lease
		return
	}
	a.Taken = a.Taken || errors.Is(err, lease.ErrTaken)
	if a.Held != nil { // a local hand-off adds the token to the ID
		a.ID = checker.InRedis(a.Held.ID())
	}
}
