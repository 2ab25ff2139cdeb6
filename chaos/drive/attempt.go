package drive

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/chaos/judge"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

// An Attempt carries out an op, and notes in it what the library says. The caller
// gives the times: they are real, or simulated.
type Attempt struct {
	*judge.Op
	Face locktest.Locker
	Held Lease // nil until the lock is granted
}

// A Lease is a *warlock.Lease or a *warlock.Lock.
type Lease interface {
	ID() string
	Fence() int64
	Context() context.Context
	Deadline() time.Time
	Extend(ctx context.Context, ttl time.Duration) error
}

// Lease returns the lease of the lock that Use has set, or nil.
func (a *Attempt) Lease() Lease {
	if l := a.Face.Lease(); l != nil {
		return l
	}
	return nil
}

// Use sets the lock: a Mutex, an RWMutex, a Semaphore, or an id of keyed. The op
// reads if read is set and the lock has readers.
func (a *Attempt) Use(lock any, keyed *warlock.Keyed, read bool) {
	var reads locktest.Locker
	switch l := lock.(type) {
	case *warlock.Mutex:
		a.Kind, a.Face = "Mutex", locktest.WriteLocker(l)
	case *warlock.RWMutex:
		a.Kind, a.Face, reads = "RWMutex", locktest.WriteLocker(l), locktest.ReadLocker(l)
	case *warlock.Semaphore:
		a.Kind, a.Face = "Semaphore", permitFace(l)
	case string:
		a.Kind, a.Face, reads = "Keyed", locktest.KeyedWriteLocker(keyed, l), locktest.KeyedReadLocker(keyed, l)
	}
	if read && reads.Exists() {
		a.Read, a.Face = true, reads
	}
}

// Lock asks for the lock, and reports whether it was granted.
func (a *Attempt) Lock(ctx context.Context, try bool) (bool, error) {
	if try {
		return a.Face.TryLockContext(ctx)
	}
	err := a.Face.LockContext(ctx)
	return err == nil, err
}

// NoteProblem notes what should not have happened. The first problem counts.
func (a *Attempt) NoteProblem(format string, args ...any) {
	if a.Problem == "" {
		a.Problem = fmt.Sprintf(format, args...)
	}
}

// NoteGrant notes the lease and its token, and reports whether there is a lease.
func (a *Attempt) NoteGrant(at judge.Instant, held Lease) bool {
	a.Granted, a.Held = at, held
	if a.Held == nil {
		a.NoteProblem("it holds no lease")
		return false
	}
	a.Token = a.Held.Fence()
	return true
}

// NoteLoss notes that the lease has ended, and reports whether that is news.
func (a *Attempt) NoteLoss(at judge.Instant) bool {
	if a.Lost != 0 {
		return false
	}
	a.Lost, a.Taken = at, errors.Is(context.Cause(a.Held.Context()), lease.ErrTaken)
	return true
}

// NoteUnlock notes that the unlock has returned err.
func (a *Attempt) NoteUnlock(at judge.Instant, err error) {
	a.Unlocked, a.Released = at, err == nil
	if errors.Is(err, warlock.ErrNotHeld) {
		a.NoteProblem("UnlockContext: %v", err)
	}
	if a.Read && !a.Single { // the error of a reader's unlock may tell of another reader's loss
		return
	}
	a.Taken = a.Taken || errors.Is(err, lease.ErrTaken)
	if a.Held != nil { // after a local hand-off the ID has the token in it
		a.ID = judge.InRedis(a.Held.ID())
	}
}
