package claim

import (
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
)

// finish handles the result of the exchange.
func (c *Claim) finish(r *result) {
	if c.queues() {
		c.cfg.Group.outage.end()
	}
	next := noOutlook
	if r.err == nil && !r.reply.Granted {
		next.remaining = r.reply.Remaining
		next.willNotify = c.subscribed &&
			c.remote.Registration.OnRefusal(r.reply, c.subscription) && r.reply.HandsOff
	}
	var retried error
	c.locked(func() {
		c.recordLocked(r)
		if c.over { // it was withdrawn meanwhile
			c.releaseLocked()
			return
		}
		err := c.reportLocked(r)
		if !c.waitsLocked() {
			return
		}
		if !errors.Is(err, ErrNoReply) { // the outageMonitor logs that
			retried = err
		}
		c.waitLocked(next)
	})
	c.owner.AfterRequest(retried)
}

// recordLocked records that the request has ended, and what it has left in Redis.
func (c *Claim) recordLocked(r *result) {
	c.remote.State.Merge(cleanup.StateAfter(r.reply, r.err))
	c.releaseReplacedLocked()
	if r.err != nil {
		c.CollectRefusalLocked()
	} else {
		c.channel = ""
		c.cfg.Group.Latency.Store(int64(time.Since(c.sentReal)))
		if c.status.Unwanted.Load() { // a sign of life for the calls that wait for a withdrawal
			c.releaser.Queue.Progress.Add(1)
		}
	}
	c.inFlight = false
	c.cancel = nil
}

// reportLocked gives the owner the outcome of the request. It returns the error if that has failed.
func (c *Claim) reportLocked(r *result) error {
	err := r.err
	switch {
	case err != nil:
	case !r.reply.Granted:
		c.position = r.reply.Position
		c.owner.OnOutcomeLocked(Outcome{
			Kind: Refused, Refusal: c.refusalLocked(&r.reply), Err: r.orphanErr,
		})
	case r.reply.NotDurable != nil:
		err = r.reply.NotDurable
	case r.unextended && c.needsMinHoldLocked(): // that call has just arrived
		err = ErrCutShort
	default:
		uncontended := c.request.Round <= 1 && c.position == 0 && c.remote.State != cleanup.Unknown
		err = c.grantLocked(r.reply.Token, r.reply.Floor, uncontended)
	}
	if err != nil {
		c.owner.OnOutcomeLocked(Outcome{Kind: Failed, Err: err})
	}
	return err
}

// grantLocked ends c, and gives its ID to the owner. It fails if the lease has already expired.
// token and floor come from a [protocol.AcquireReply].
func (c *Claim) grantLocked(token, floor int64, uncontended bool) error {
	if err := c.cfg.Lease.CheckInTime(c.sent); err != nil {
		return err
	}
	c.over = true
	c.stopTimerLocked()
	g := Grant{
		Remote: c.remote, Sent: c.sent, Reserve: c.request.Reserve, Uncontended: uncontended,
		Subscribed: uncontended && c.subscribed, Wanted: c.signaled && c.subscribed,
		Polled: c.mustPoll,
	}
	g.First, g.Last = c.tokenRange(token, floor)
	g.Recallable = g.Subscribed && c.retains
	c.owner.OnOutcomeLocked(Outcome{Kind: Granted, Grant: g})
	return nil
}

// tokenRange returns the first and the last fencing token of a grant for the last request.
func (c *Claim) tokenRange(token, floor int64) (first, last int64) {
	if floor > 0 {
		return max(floor+1, token-c.request.Reserve), token
	}
	return token, token + c.request.Reserve
}

// CollectRefusalLocked reports an Interim outcome if the request in flight has received a refusal
// that it has yet to return. Only a quorum's can.
func (c *Claim) CollectRefusalLocked() {
	if reply := c.status.Refusal.Load(); reply != nil && c.inFlight {
		c.reportInterimLocked(reply)
	}
}

func (c *Claim) reportInterimLocked(reply *protocol.AcquireReply) {
	if !c.over {
		o := Outcome{Kind: Interim, Refusal: c.refusalLocked(reply)}
		c.owner.OnOutcomeLocked(o)
	}
}

func (c *Claim) refusalLocked(reply *protocol.AcquireReply) busy.Refusal {
	return busy.Refusal{
		Holder: reply.Holder, Remaining: reply.Remaining, At: c.now(),
		Permits: reply.Permits, Limit: c.limit, BehindWriter: reply.BehindWriter,
	}
}
