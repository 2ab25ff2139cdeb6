package cleanup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// An OrphanCheck keeps the client's orphans from making a free lock look busy to one request. If
// an orphan causes a refusal, the request waits briefly for its release, and is sent again. If
// the orphan stays, the call reports the cause, such as ErrNotDurable, and not a busy lock.
//
// Orphans that nothing is wrong with come from calls that gave up, as thousands do on
// a busy key. A request that has joined the Redis queue just waits behind them. A try
// that keeps finding new ones reports the lock as busy.
type OrphanCheck struct {
	releaser Releaser
	deadline time.Time // of all waits
	waits    int

	// As of the last request.
	queues bool     // it joins the Redis queue
	before []orphan // one of these may be released before the reply arrives
}

const (
	orphanTimeout  = time.Second // bounds a request's waits, as does a quarter of its timeout
	maxOrphanWaits = 3
)

// NewOrphanCheck returns the check for a request that begins at start, and has that timeout.
func (r Releaser) NewOrphanCheck(start time.Time, timeout time.Duration) OrphanCheck {
	return OrphanCheck{releaser: r, deadline: start.Add(min(orphanTimeout, timeout/4))}
}

// BeforeRequest must be called each time before req is sent. It sets req.Bulk.
func (c *OrphanCheck) BeforeRequest(req *protocol.Request) {
	c.queues = req.Round > 0
	c.before = c.releaser.orphans()
	req.Bulk = c.queues && c.releaser.sendsInBulk(c.before)
}

// AfterRefusal waits for the orphan that has caused reply, if any, and reports whether to send the
// request again. If not, err is what to report instead of the refusal, or nil if the lock is busy.
func (c *OrphanCheck) AfterRefusal(
	ctx context.Context, reply protocol.AcquireReply,
) (again bool, err error) {
	o := blockingOrphan(slices.Concat(c.before, c.releaser.orphans()), reply)
	mayWait := c.waits < maxOrphanWaits
	if o != nil && o.cause == nil && (c.queues || !mayWait) {
		o = nil // an ordinary wait
	}
	if o == nil || !mayWait || !o.await(ctx, c.deadline) {
		return false, refusalError(o, reply)
	}
	c.waits++
	return true, nil
}

// blockingOrphan returns the orphan that has caused a refusal, or nil.
func blockingOrphan(orphans []orphan, reply protocol.AcquireReply) *orphan {
	for i, o := range orphans {
		// A request for a permit learns how many are held, but only one holder's ID. So any orphan
		// with a permit may be in the way. One that stays for a whole TTL is not blamed on a guess.
		mayHavePermit := reply.Permits > 0 && o.holds
		if o.id == reply.Holder || mayHavePermit && !protocol.IsPermanent(o.cause) {
			return &orphans[i]
		}
	}
	return nil
}

// await waits until o is removed or ctx ends, unless its release has failed. It reports whether to
// send another request, which is not so at the deadline.
func (o *orphan) await(ctx context.Context, deadline time.Time) bool {
	releaseFailed := o.cause != nil && !errors.Is(o.cause, protocol.ErrNotDurable)
	if releaseFailed {
		return o.isRemoved() // its retry may have succeeded while the request was in flight
	}
	left := time.Until(deadline)
	if left <= 0 {
		return false
	}
	select {
	case <-o.removed:
	case <-ctx.Done():
	case <-time.After(left):
		return false
	}
	return true
}

// isRemoved reports whether this record has been removed or replaced. The release may still
// have failed.
func (o *orphan) isRemoved() bool {
	select {
	case <-o.removed:
		return true
	default:
		return false
	}
}

// refusalError returns the error to report instead of a refusal, or nil if the lock is
// really busy. o is the orphan that has caused the refusal, if any.
func refusalError(o *orphan, reply protocol.AcquireReply) error {
	switch {
	case reply.HolderNotDurable && (o == nil || o.cause == nil): // an orphan once its WAIT ends
		return orphanError{protocol.ErrNotDurable}
	case o == nil:
		return nil
	}
	return orphanError{cmp.Or(o.cause, errNotReleased)}
}

var errNotReleased = errors.New("no reply from Redis to a release")

// An orphanError is reported instead of a refusal that an orphan has caused.
type orphanError struct{ cause error }

func (e orphanError) Unwrap() error { return e.cause }

func (e orphanError) Error() string {
	return e.cause.Error() + " (an earlier request from this process has not been released yet)"
}
