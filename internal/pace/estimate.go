package pace

import "time"

// An estimate is what the replies say about a server.
//
// One reply proves little: jitter, a dial or a pause may have delayed it. So replies are averaged
// over periods of about one round trip, and the latency is the lower of the last two.
type estimate struct {
	base time.Duration // the least latency, or 0 if unknown

	// others is the part of the latency that our requests do not cause. It is what a request took
	// when few had been in flight for three periods, after a jump, or on a slow new master. It never
	// exceeds the latency of a later period, or of a later reply after a dial. It may include the
	// backlog of other lock clients, so it is halved while replies take twice as long. It is forgotten
	// if it was only a pause.
	others time.Duration

	// isConfirmed says that others was measured with few requests in flight, or that the latency has
	// since been level near it. A jump alone proves little, because a server that is suddenly
	// throttled has one too. But then the latency rises with the backlog.
	isConfirmed bool

	backlog int // how many requests were queued or in flight at the last reply

	periods     [8]period // the current one first
	periodStart time.Time
	periodSize  int // how many requests were in flight then

	steady    time.Duration // the latency of a recent period
	steadyFor int           // how many later periods had about that latency, up to probePeriods

	// These are of the last new master's first timed reply. See failover.go.
	firstReply time.Time
	first      period
}

// A period has sums over the requests that were answered during it.
type period struct {
	requests int
	waited   time.Duration
	load     int // how many were in flight when each was sent; see maxWaitingLoad
}

func (a period) plus(b period) period {
	return period{
		requests: a.requests + b.requests, waited: a.waited + b.waited, load: a.load + b.load,
	}
}

func (a period) latency() time.Duration { return a.waited / time.Duration(max(a.requests, 1)) }

// cost returns the latency for each request in flight, as if they caused all of it.
func (a period) cost() time.Duration { return a.waited / time.Duration(max(a.load, 1)) }

func (a period) isLight() bool { return a.load <= fewRequests*a.requests }

// firstEstimate returns the estimate to which the first sample is added.
func firstEstimate(sample period) estimate {
	return estimate{base: sample.latency(), periods: [8]period{sample}}
}

func (e *estimate) recent() period { return e.periods[0].plus(e.periods[1]) }

func (e *estimate) latency() time.Duration {
	return min(e.periods[0].latency(), e.periods[1].latency())
}

// lasting returns the part of others that two periods have had. A pause alone makes only one period
// slow, but the backlog that it leaves can do the same to the next.
func (e *estimate) lasting() time.Duration { return min(e.others, e.latency()) }

func slowBeyond(roundTrip time.Duration) time.Duration { return roundTrip*5/4 + Slack }

func (e *estimate) slowAfter() time.Duration { return slowBeyond(e.base) }

// add adds the sample of one reply.
func (e *estimate) add(now time.Time, sample period, inFlight int) {
	e.base = min(e.base, sample.latency())
	if e.periodIsOver(now) {
		e.closePeriod()
		e.periodStart, e.periodSize = now, inFlight
	}
	e.periods[0] = e.periods[0].plus(sample)
	if e.wasPause(sample) {
		e.others = e.base
	}
	isQuiet := sample.isLight() && e.periods[1].isLight() && e.periods[2].isLight()
	if isQuiet || e.isJump(sample) || e.isSlowMaster(sample) {
		e.others, e.isConfirmed = sample.latency(), isQuiet
	}
	if e.others > e.slowAfter() && e.isLevelNearOthers() {
		e.isConfirmed = true
	}
}

func (e *estimate) isLevelNearOthers() bool {
	return isNear(e.periods[0].latency(), e.periods[1].latency()) &&
		e.recent().latency() <= slowBeyond(e.others)
}

// blamesBacklog reports whether the client has so many requests that they could explain any
// latency, and nothing has confirmed that the server would be slow without them.
func (e *estimate) blamesBacklog() bool {
	isSlowAnyway := e.isConfirmed && e.others > e.slowAfter()
	return e.backlog > largeBacklog && !isSlowAnyway
}

// excused returns the part of the latency that the limit does not blame on our requests.
func (e *estimate) excused() time.Duration {
	if e.blamesBacklog() {
		return e.base
	}
	return e.others
}

// isMerelyDelayed reports whether a long delay is excused, and neither of the last two periods has
// taken much longer.
func (e *estimate) isMerelyDelayed() bool {
	slower := max(e.periods[0].latency(), e.periods[1].latency())
	return e.excused() >= e.base+minJump && slower <= slowBeyond(e.excused())
}

// isJump reports whether sample took very long under a load that has just had prompt replies. A
// busy or distant client never has few requests in flight, so it learns others only this way.
func (e *estimate) isJump(sample period) bool {
	if sample.latency() < e.base+minJump || e.isSettling() {
		return false
	}
	before := e.periods[2].plus(e.periods[3])
	return before.requests > 0 && before.latency() <= e.slowAfter() &&
		sample.load*before.requests <= 2*before.load*sample.requests
}

// wasPause reports whether others has only just jumped, and sample shows that this is over. A slow
// neighbor's commands vary, so a sample that is merely quicker than the last shows nothing. But it
// need not be prompt either, because a long pause leaves a backlog.
func (e *estimate) wasPause(sample period) bool {
	isOver := sample.latency() <= max(e.base+minJump/2, e.others/4)
	return e.others >= e.base+minJump && isOver && e.periods[3].latency() <= e.slowAfter()
}

// periodIsOver reports whether the next reply starts a period. That is so once the period has as
// many replies as requests were in flight at its start, or after a pause, which thus makes only one
// period slow.
func (e *estimate) periodIsOver(now time.Time) bool {
	return e.periods[0].requests >= e.periodSize ||
		now.Sub(e.periodStart) > 2*e.recent().latency()+Slack
}

// closePeriod learns from the current period, and makes room for the next.
func (e *estimate) closePeriod() {
	last := e.periods[0].latency()
	e.others = min(e.others, last)
	if e.others > e.slowAfter() && e.latency() > 2*e.others {
		e.others /= 2
		e.isConfirmed = false
	}
	e.steadyFor = min(e.steadyFor+1, probePeriods)
	if !isNear(last, e.steady) {
		e.steady, e.steadyFor = last, 0
	}
	copy(e.periods[1:], e.periods[:])
	e.periods[0] = period{}
}

// isSteady reports whether the latency has been about the same for three periods, and still is.
func (e *estimate) isSteady() bool {
	return e.steadyFor >= 2 && isNear(e.recent().latency(), e.steady)
}

func isNear(d, target time.Duration) bool { return (d - target).Abs() <= target/10 }

// lowestCost returns the lowest cost of the last periods. One that was much quicker than the server
// is now says nothing about it.
func (e *estimate) lowestCost() time.Duration {
	cost := e.recent().cost()
	for _, earlier := range e.periods[1:] {
		if earlier.latency() > max(e.slowAfter(), e.latency()/2) {
			cost = min(cost, earlier.cost())
		}
	}
	return cost
}
