package lock

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A Mode is the kind of access that a holder has.
type Mode = protocol.Mode

// The modes.
const (
	Write  = protocol.Write
	Read   = protocol.Read
	Permit = protocol.Permit
)

// The minimum TTL leaves room for a round trip, a renewal and lease.Margin. The
// maximum keeps time arithmetic from overflowing, here and in the scripts.
const (
	minTTL = 10 * time.Millisecond
	MaxTTL = protocol.MaxTTL
)

// MaxOwner is the maximum length of Settings.Owner, in bytes.
const MaxOwner = protocol.MaxOwner

// RealClock is the default Clock.
var RealClock = lease.RealClock

// Options are what the user has asked for. Most fields are set by the option of the same name
// in package warlock, and the zero value turns them off. A lock keeps a pointer to its Options,
// so the caller must not use them afterwards.
//
// A new option belongs either to the lock or to the call.
type Options struct {
	Settings  Settings
	Call      CallOptions
	Clock     clockwork.Clock // never nil
	WaitLimit WaitLimit       // not in Call, because the calls on one Mutex may differ in it

	// These choose the mode of Acquire and Do.
	Limit  *int // take one of this many permits
	Shared bool // take a read lock
}

// Defaults returns the default Options.
func Defaults() Options {
	return Options{Settings: Settings{Owner: protocol.DefaultOwner()}, Clock: RealClock}
}

// Settings are the options that belong to a lock. They are comparable, because calls of Acquire
// share a queue only if their Settings are equal.
type Settings struct {
	Owner         string        // identifies this process in IDs
	RetryInterval time.Duration // time between attempts or polls
	MinHold       time.Duration // the key stays locked at least this long after an acquisition
	MaxHold       time.Duration // renewal stops after this time
	Retention     time.Duration // how long an idle grant may be kept
	Replicas      int           // replicas that must acknowledge each grant and renewal
	NoRenewal     bool
	Persistent    bool // the quorum's servers keep every write across a restart
}

// renewFor returns the value for lease.Config.RenewFor.
func (s *Settings) renewFor() time.Duration {
	switch {
	case s.NoRenewal:
		return 0
	case s.MaxHold > 0:
		return s.MaxHold
	default:
		return -1
	}
}

// CallOptions are the options that belong to a call. The calls in one queue of Acquire may
// differ in them. All calls on a Mutex, Keyed or Semaphore have those of its constructor.
type CallOptions struct {
	Logger    *slog.Logger   // if nil, slog.Default() at the time of logging
	BusyError busy.ErrorFunc // if nil, errors do not name the holder
	Name      string         // identifies a group of locks in events
	Observers []Observer

	// OnWaitMoved, if not nil, is called when a call for several locks that has emitted Waiting moves
	// on to another key. Package warlocktest needs that to count the waiters of each.
	OnWaitMoved func(from, to string)

	mayExpire bool // the holder need not release the lock
}

func (o *CallOptions) observed() bool { return len(o.Observers) > 0 }

// withObservers returns a copy of o with other Observers.
func (o *CallOptions) withObservers(observers []Observer) *CallOptions {
	other := *o
	other.Observers = observers
	return &other
}

// currentLogger returns o.Logger, or else the current default logger.
func (o *CallOptions) currentLogger() *slog.Logger {
	if o.Logger == nil {
		return slog.Default()
	}
	return o.Logger
}

// isNormalExpiry reports whether a lease that ended with err was allowed to expire.
func (o *CallOptions) isNormalExpiry(err error) bool {
	return o.mayExpire && !errors.Is(err, lease.ErrTaken)
}

// UnitHint ends the error for a duration that is too short to be meant.
const UnitHint = "a plain number counts as nanoseconds, so add a unit, as in 10*time.Second"

// CheckTTL returns an error if ttl is out of range.
func CheckTTL(key string, ttl time.Duration) error {
	switch {
	case ttl < minTTL:
		return fmt.Errorf("warlock: the ttl of key %s is %v: at least %v is needed: %s",
			protocol.Quote(key), ttl, minTTL, UnitHint)
	case ttl > MaxTTL:
		return fmt.Errorf("warlock: the ttl of key %s is %v: the maximum is %v (a year): held "+
			"locks are renewed, so the ttl only bounds how long a crashed holder blocks others",
			protocol.Quote(key), ttl, MaxTTL)
	}
	return nil
}

// A scope says who is meant to end a hold.
type scope uint8

const (
	unscoped  scope = iota // any goroutine, by Unlock
	scoped                 // the Do, TryDo, DoAll or LockAll that took it
	collected              // a DoAll or LockAll that may yet give it back; see call_several.go
)
