package claim

import (
	"time"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
)

// An Owner says what a Claim asks for, and decides what its outcomes mean. Only the methods whose
// names end in Locked are called with its mutex held, and none of those after a grant or a
// withdrawal.
type Owner interface {
	// DemandLocked describes the calls that wait. It must change nothing.
	DemandLocked() Demand

	// EndLocked returns a real time by which all the calls that need the reply give up, or zero if
	// one never does. It must change nothing.
	EndLocked() time.Time

	// BeforeRequestLocked is called before each request, with 0. A quorum calls it again before each
	// ballot, with the number of earlier ones. Any later refusal is newer than this call.
	BeforeRequestLocked(ballots int)

	// OnOutcomeLocked handles the outcome of a request. After a refusal or a failure, the owner may
	// send again at once, or withdraw. Otherwise a claim that has queued keeps waiting.
	OnOutcomeLocked(o Outcome)

	// AfterRequest is called when a request has ended. retried is its error if the claim will try
	// again, and nil if there is nothing to log.
	AfterRequest(retried error)

	// OnOutage is called if no request of the Group has returned for d.
	OnOutage(d time.Duration)

	// The owner gets the signals for the ID, because the grant needs them too. Until then it must
	// pass them on to SignalLocked.
	notify.Listener
}

// A Demand is what the owner needs. A claim reads it for each request, and in UpdateLocked.
type Demand struct {
	Mode      protocol.Mode
	Limit     int   // of a semaphore, or 0
	Reserve   int64 // number of extra fencing tokens
	Retain    bool  // the ID asks to be notified of other requests
	Contended bool  // the lock was busy the last time

	Queue    bool  // join the Redis queue if the lock is busy
	Position int64 // where the first request joins it, or 0 for the end
	Behind   bool  // another claim of the owner is ahead there, so this one need not poll

	Waits    *Waits // of the calls that the place serves; not nil
	Unwanted bool   // all calls have left, so the request is not sent, or not again
	Collects bool   // the next call needs other locks too, so its minimum hold starts later
}

// An Outcome is what has become of a request.
type Outcome struct {
	Kind    Kind
	Grant   Grant        // for Granted
	Refusal busy.Refusal // for Refused and Interim

	// Err is the reason for Failed. With Refused it is nil, unless an orphan of this client is in
	// the way. Calls then report it instead of a busy lock, but it is never permanent.
	Err error
}

// A Kind is the type of an Outcome.
type Kind uint8

// The kinds of outcomes.
const (
	Granted Kind = iota + 1
	Refused
	Failed
	Interim // a refusal after which the request goes on; it matters to calls that give up meanwhile
)

// A Grant is the lock that Redis has given to a claim. The owner takes over its ID.
type Grant struct {
	Remote      cleanup.RemoteID
	Sent        time.Time // the lease counts from here
	First, Last int64     // its fencing tokens
	Reserve     int64     // as demanded; a quorum may have granted fewer

	Uncontended bool // the first request was granted, so probably nobody else waits
	Subscribed  bool // also, the subscriber was active, so later waiters will cause a signal
	Recallable  bool // also, the ID retains
	Wanted      bool // a signal has arrived since the request, so others may wait
	Polled      bool // no notification was to announce it
}
