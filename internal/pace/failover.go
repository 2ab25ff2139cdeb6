package pace

import "time"

// A failover holds up the calls of all clients, and releases them together to a server of which
// nothing is known. It may be as quick as the former master, and about to be overloaded. Or it may
// be slow or far away, which sending less would not cure. So a client goes through two steps:
//
//  1. Its estimate is outdated until the first timed reply, and a fixed limit applies.
//  2. The new master then settles. The limit rises, but our requests may add less delay than usual.
//     If more of them take no longer than the first did, the master itself is slow.

const (
	// outdatedRequests may be in flight during step 1. With more, a few clients overload a busy
	// server. Callers with less than rushedTime have time for only a few round trips, and fewer of
	// them can have piled up. So their limit is higher in proportion, by a factor of up to maxRush.
	outdatedRequests = 16
	rushedTime       = 2 * time.Second
	maxRush          = 16

	// settleTime is how long step 2 lasts. The calls that have piled up are sent meanwhile, so a later
	// reply is no jump. A slow master needs catchUpTime for them.
	settleTime  = 1500 * time.Millisecond
	catchUpTime = 2 * settleTime

	// settlingDelay takes the place of maxOwnDelay, because a failover empties the program's pool. A
	// command that must dial takes about three round trips, and if it times out, the next dials again.
	settlingDelay = maxOwnDelay / 3
)

// OnReadOnly is Resume for a request that a replica has rejected. If that ends a stall, the stall
// was a failover, and the estimate is outdated until a reply that needed no dial has been timed. A
// client that was behind keeps its limit, which was measured under load. Older requests may be
// dialing too, which is no new stall. A recently queued call has timeLeft until its deadline.
func (p *Pace) OnReadOnly(now time.Time, queued int, timeLeft time.Duration) {
	if p.state == stalled {
		timeLeft = min(max(timeLeft, rushedTime/maxRush), rushedTime)
		p.outdated, p.outdatedLimit = true, int(outdatedRequests*rushedTime/timeLeft)
	}
	p.answered = now
	p.Resume(now, queued)
}

// OnUnclearReply is for a reply to some requests that a replica could have given too. It reports
// whether a failover may have held them up. If so, the caller records nothing else: their next
// reply will tell. They no longer count among those that began a stall, so that one more can go.
func (p *Pace) OnUnclearReply(sent time.Time, requests int) (mayBeFailover bool) {
	if p.IsStalled() && sent.Before(p.stalledAt) {
		p.stalledWith -= requests
	}
	return p.IsStalled() || p.outdated && p.answered.After(sent)
}

// IsCatchingUp reports whether the waiting calls have piled up in a failover to a slow master. They
// are then no sign of an overload, and there may be time for all of them.
func (p *Pace) IsCatchingUp() bool {
	e := &p.estimate
	return e.others > e.slowAfter() && e.periodStart.Before(e.firstReply.Add(catchUpTime))
}

// isSettling reports whether the current period began within settleTime of firstReply.
func (e *estimate) isSettling() bool { return e.periodStart.Before(e.firstReply.Add(settleTime)) }

// delayCap returns how much our requests may add to the latency. A master whose first reply took
// long gets more than settlingDelay, so that the load rises enough for isSlowMaster.
func (e *estimate) delayCap() time.Duration {
	if !e.isSettling() {
		return maxOwnDelay
	}
	return min(max(settlingDelay, 2*e.first.latency()), maxOwnDelay)
}

// isSlowMaster reports whether sample has taken as long as a new master's first reply, although a
// quarter more requests were in flight. A short delay is more likely to be other clients' backlog.
func (e *estimate) isSlowMaster(sample period) bool {
	if !e.isSettling() || sample.latency() <= e.base+minJump/2 {
		return false
	}
	firstLoad := max(e.first.load/e.first.requests, outdatedRequests)
	return sample.load/sample.requests >= firstLoad*5/4 && isNear(sample.latency(), e.first.latency())
}
