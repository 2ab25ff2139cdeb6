package warlock

import (
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/lock"
)

// An Observer receives lock events. See [WithObserver].
type Observer interface {
	// Observe is called synchronously, possibly from a timer's goroutine and
	// concurrently with other calls. It must not block or use the lock. A panic in
	// Observe is logged and does not affect the lock.
	//
	// If a call that waits, locks or unlocks caused the event, ctx is that call's
	// context, and may already be done. Otherwise it is [context.Background].
	Observe(ctx context.Context, e Event)
}

// An Event describes something that happened to a lock in this process. Fields
// whose comments list kinds of events are set for those kinds.
type Event struct {
	Kind EventKind
	Name string // name of the lock's group; see WithName
	Key  string
	Mode Mode // ModeRead, ModeWrite or ModePermit
	Path Path // how the call got the lock (EventAcquired)

	Wait  time.Duration // time since the call began (EventWaiting, EventAcquired, EventNotAcquired)
	Held  time.Duration // time since the lock was acquired (EventReleased, EventLost)
	Slack time.Duration // time left on the lease when the renewal's reply arrived (EventRenewed)

	// TTL is the lock's TTL (EventAcquired, EventRenewed). At EventAcquired, less
	// may remain if the lease is older than the call.
	TTL time.Duration

	// Waited reports whether the call emitted EventWaiting (EventAcquired,
	// EventNotAcquired). A call for several IDs sets it in only one event.
	Waited bool

	// Owner is the label of the holder that the call waited for, if known
	// (EventAcquired, EventNotAcquired). See WithOwner.
	Owner string

	Fence int64 // fencing token (EventAcquired, EventReleased, EventLost, EventRetained)
	Err   error // what failed (EventNotAcquired, EventRenewalFailed, EventReleased, EventLost)
}

// An EventKind identifies the kind of an [Event].
type EventKind int

// Every call that locks emits either EventAcquired or EventNotAcquired, preceded
// by one EventWaiting if it has to wait. Every EventAcquired is followed by one
// EventReleased when the lock is unlocked, even if the lease was lost.
//
// DoAll and LockAll emit an EventAcquired for each ID once they have all, or one
// EventNotAcquired for the ID that was in their way.
const (
	// EventWaiting means that a call started to wait.
	EventWaiting EventKind = iota + 1

	// EventAcquired means that a call got the lock.
	EventAcquired

	// EventNotAcquired means that a call did not get the lock. Err is nil only if
	// a single attempt, such as TryLock, found the lock busy.
	EventNotAcquired

	// EventRenewed means that the lease was renewed for another TTL.
	EventRenewed

	// EventRenewalFailed means that a renewal got an error or no reply, and will
	// be retried.
	EventRenewalFailed

	// EventReleased means that the lock was unlocked. Err is set if that failed.
	EventReleased

	// EventLost means that the lease ended while the lock was held. Err wraps
	// ErrLeaseLost.
	EventLost

	// EventRetained means that the process kept the lock after an unlock. See
	// WithRetention.
	EventRetained

	// EventReturned means that a retained lock was reused or released.
	EventReturned

	// EventRecalled means that another process requested a lock that this process
	// holds or retains.
	EventRecalled
)

// String returns the kind in lower case, such as "waiting" or "not acquired".
func (k EventKind) String() string {
	return nameOf(int(k), "waiting", "acquired", "not acquired", "renewed", "renewal failed",
		"released", "lost", "retained", "returned", "recalled")
}

// nameOf returns the i'th name, counting from 1.
func nameOf(i int, names ...string) string {
	switch {
	case i == 0:
		return "none"
	case i < 0 || i > len(names):
		return "unknown"
	}
	return names[i-1]
}

// A Path identifies how a call got a lock.
type Path int

// The ways to get a lock.
const (
	PathFree     Path = iota + 1 // granted by Redis on the first request
	PathQueued                   // granted by Redis after waiting
	PathLocal                    // handed off by another goroutine in this process
	PathShared                   // joined the read lease of other goroutines in this process
	PathRetained                 // reused a lock that this process had retained
)

// String returns the path in lower case, such as "free" or "queued".
func (p Path) String() string {
	return nameOf(int(p), "free", "queued", "local", "shared", "retained")
}

// WithObserver sends the lock's events to o. It may be passed more than once.
// Without an observer, events cost nothing. o must not be nil.
func WithObserver(o Observer) Option {
	if o == nil {
		return invalid("WithObserver(nil): omit the option")
	}
	return func(opts *options) {
		opts.Call.Observers = append(opts.Call.Observers, func(ctx context.Context, e lock.Event) {
			o.Observe(ctx, Event{
				Kind: EventKind(e.Kind), Name: e.Name, Key: e.Key, Mode: modeOf(e.Mode),
				Path: Path(e.Path), Wait: e.Wait, Held: e.Held, Slack: e.Slack, TTL: e.TTL,
				Waited: e.Waited, Owner: e.Owner, Fence: e.Fence, Err: e.Err,
			})
		})
	}
}

// WithName sets the name under which events and metrics group the lock. The
// default is the prefix for a [Keyed], and "" for other locks.
func WithName(name string) Option {
	return func(o *options) { o.Call.Name = name }
}
