package claim

import (
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/notify"
)

// A claim repeats its request even while it expects a notification. At a third
// of the TTL, its queue position survives two failed requests. The maximum lets
// it notice within 5 s that a key was deleted by hand.
const (
	refreshDivisor     = 3
	maxRefreshInterval = 4 * time.Second
)

// PollBackoff paces a waiter that gets no notifications. It notices the end of
// a short hold quickly, and sends few requests during a long one.
var PollBackoff = backoff.New(4*time.Millisecond, 128*time.Millisecond)

// An outlook is what a reply says about the end of a wait.
type outlook struct {
	remaining  time.Duration // of the holder's lease; negative if unknown or unlimited
	willNotify bool          // Redis will notify the claim of its grant
}

// noOutlook follows a request that has failed.
var noOutlook = outlook{remaining: -1}

// waitsLocked reports whether c is in the Redis queue, between two requests.
func (c *Claim) waitsLocked() bool { return !c.over && !c.inFlight && c.queues() }

// waitLocked schedules the next request, and acts on the signals that came during the last.
func (c *Claim) waitLocked(next outlook) {
	c.remote.Registration.Resume(c.backend) // the subscriber signals c when it becomes active
	d := c.owner.DemandLocked()
	c.mustPoll = !next.willNotify || !c.cfg.Group.Subscriber.Active() || c.cfg.RetryInterval > 0
	c.slowed = c.mustPoll && d.Behind
	c.retryAfterLocked(c.retryDelayLocked(next), d.Waits.last())
	c.processSignalsLocked()
}

func (c *Claim) retryDelayLocked(next outlook) time.Duration {
	delay := min(c.cfg.Lease.TTL/refreshDivisor, maxRefreshInterval)
	if c.now().Sub(c.sent) >= delay { // the reply was so slow that the next request is due
		delay = 0
	}
	if c.mustPoll && !c.slowed {
		delay = min(delay, c.pollDelays.NextJittered())
		// On an overloaded key, the grant comes just before the place would be passed over.
		if last := c.request.Expiry.Leaving(); c.sentReal.Before(last) {
			delay = min(delay, delayUntil(last))
		}
	}
	if next.remaining >= 0 { // the holder's lease may expire then; Redis counts whole milliseconds
		delay = min(delay, next.remaining+time.Millisecond)
	}
	return delay
}

// retryAfterLocked schedules the next request after delay, or earlier if the place needs that.
func (c *Claim) retryAfterLocked(delay time.Duration, wait span) {
	clock := c.cfg.Lease.Clock
	c.retryAt = clock.Now().Add(delay)
	next := c.placeDelayLocked(delay, wait)
	c.updatesPlace = next < delay
	next = lease.TimerDelay(clock, next)
	if c.timer == nil {
		c.timer = clock.AfterFunc(next, c.onTimer)
	} else {
		c.timer.Reset(next)
	}
}

func (c *Claim) onTimer() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waitsLocked() && !c.postponeUpdateLocked() {
		c.SendLocked(context.Background())
	}
}

func (c *Claim) stopTimerLocked() {
	if c.timer != nil {
		c.timer.Stop()
	}
}

// endWaitLocked ends the wait before a request. Only later signals count.
func (c *Claim) endWaitLocked() {
	c.stopTimerLocked() // a signal may have cut the delay short
	c.slowed = false
	c.signaled = false
	c.notified = nil
}

// HurryLocked sends the next request if c would poll but for Demand.Behind, and reports whether it
// did.
func (c *Claim) HurryLocked() bool {
	if !c.slowed {
		return false
	}
	c.SendLocked(context.Background())
	return true
}

// UpdateLocked acts on a change of the demand: whether the request is wanted, the limit, or the end
// of the wait. It causes no outcome before it returns.
func (c *Claim) UpdateLocked() {
	d := c.owner.DemandLocked()
	c.status.Unwanted.Store(d.Unwanted)
	switch {
	case d.Unwanted:
		if c.isUnneededLocked() && !c.cfg.Group.OnQuorum { // see Run
			c.cancel()
		}
	case d.Limit != c.limit: // Redis has recorded the old one
		c.signaled = true // in case a request is in flight
		c.SendLocked(context.Background())
	default:
		c.extendPlaceLocked(d.Waits.last())
	}
}

// SignalLocked handles a signal from the subscriber, if it is for c's ID.
func (c *Claim) SignalLocked(id string, s notify.Signal) {
	if c.over || c.remote.ID != id {
		return
	}
	// Only a request can show that replicas have a grant, or extend it to the minimum hold.
	if s.Round != 0 && s.Round == c.request.Round && !c.cfg.Replicated && !c.cfg.extendsGrants() {
		c.notified = new(s)
	} else {
		c.signaled = true
	}
	c.processSignalsLocked()
}

// processSignalsLocked acts on the signals since the last request, once that has its reply.
func (c *Claim) processSignalsLocked() {
	if c.inFlight {
		return
	}
	if s := c.notified; s != nil && s.Token != 0 {
		if c.grantLocked(s.Token, s.Floor, false) == nil {
			return
		}
		c.signaled = true // the lease has already expired
	}
	if c.signaled {
		c.SendLocked(context.Background())
	}
}
