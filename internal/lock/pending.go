package lock

import (
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A pendingAcquire is the process's attempt to get a grant, from its first
// request until it is granted or withdrawn. It belongs to no goroutine: if the
// first waiter gives up, the next one inherits it. Lock.mu guards most fields.
//
// Invariants:
//
//  1. At most one request is in flight, and retries use the same ID. So a retry
//     after a lost reply finds that its ID already holds the lock.
//  2. A lease counts from before its request was sent. A reply that arrives
//     after the lease would have expired grants nothing.
//  3. A grant notification counts only if it names the last request, and only
//     after that request's reply. So no request of the ID is in flight when the
//     lock is released.
type pendingAcquire struct {
	// The state machine uses only these four fields.
	number   uint64 // of the last request, among all those of the state
	mode     Mode
	inFlight bool
	queued   bool // it is or may be in the Redis queue

	retains  bool // the ID asks to be notified of other requests (see retain.go)
	remote   cleanup.RemoteID
	channel  string // set until Redis has said whether the client may publish there
	limit    int    // the limit encoded in the ID, for a permit
	position int64  // in the Redis queue, or 0

	ballotNumber uint64 // of the last ballot on a quorum, or 0; see ballotCounter

	// The exchange in flight uses these without Lock.mu.
	status protocol.RequestStatus
	call   send.Call

	// replaced are earlier IDs, which encode an old limit. They keep the queue
	// position until the new ID has its first reply.
	replaced []cleanup.RemoteID

	// The last request.
	round        int64     // its sequence number, or 0 if requests do not queue
	sent         time.Time // on the lock's Clock
	sentReal     time.Time
	expiry       protocol.PlaceExpiry
	reserve      int64          // number of extra fencing tokens that it asked for
	subscription int64          // number of the subscription when it was sent
	inline       *waiter        // the waiter whose goroutine will handle the reply, if any
	cancel       func()         // keeps it from being sent; nil if inline
	granted      *notify.Signal // the grant notification for it, if any
	subscribed   bool           // the subscriber was active when it was sent
	signaled     bool           // another signal has arrived since it was sent

	backoff      backoff.Backoff
	timer        clockwork.Timer // schedules the next request; nil until needed
	retryAt      time.Time       // when that is due, unless the place needs it earlier
	updatesPlace bool            // it does, so timer fires before retryAt
}
