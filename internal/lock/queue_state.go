package lock

import (
	"slices"
)

// A state is the state machine of a Lock. It decides which goroutine is next,
// when to send a request, and when to release the grant.
//
// It is pure: it uses no Redis, no clock and no goroutine. Each event is a
// method that records one fact, usually calls advance, and appends the resulting
// actions to its argument do. TestStateAllInterleavings explores every order of
// events. The zero value is an unused lock. It is not safe for concurrent use.
//
// Goroutines exclude each other until they unlock, as with package sync, even if their lease has
// ended. A writer's grant stays in place until then. A readers' grant moves to lostReads, so that
// new readers can get a valid lease, and no writer is admitted while that list has entries.
type state struct {
	waiters waiterList // the local queue, in call order
	tries   int        // number of waiters with try set
	claim   claimState // zero if the process is not acquiring the lock
	grant   *grant     // nil if it does not hold the lock

	lostReads    []*grant // read grants whose leases ended, but that still have holders
	releasing    int32    // number of releases in flight; int32 keeps a Lock small
	checking     bool     // a check for other waiters is in flight (see grant_readers.go)
	checkDelayed bool     // the last check found some or failed, so the next waits for a timer
	lastFailed   bool     // the last request failed, so a try needs a new one

	sent        uint64 // the last result of nextNumber; see waiter.predates
	checkNumber uint64 // of the last check
}

// A claimState is what the state machine knows of the Lock's claim.
type claimState struct {
	exists   bool
	inFlight bool // it has a request in flight
	queued   bool // it is or may be in the Redis queue
	mode     Mode
	request  uint64 // number of its last request
	ballot   uint64 // that of the request's last ballot on a quorum, or else the same
}

// An action is something that the state machine wants done. Actions must be performed in order.
type action struct {
	kind   actionKind
	waiter *waiter // for doHold and doFail
	grant  *grant  // for doHold, doRelease and doCheck
}

func (a action) isRequest() bool { return a.kind == doRequest }

type actionKind int

const (
	doHold     actionKind = iota + 1 // make the waiter a holder of the grant
	doFail                           // fail the waiter's call
	doRequest                        // have the claim send a request; make one if there is none
	doWithdraw                       // withdraw the claim
	doRelease                        // release the grant in Redis
	doCheck                          // renew a read grant, to learn whether others wait
)

// advance applies the rules until none has anything left to do.
func (s *state) advance(do []action) []action {
	// 1. Waiters get the lock in order, for as long as the grant admits them.
	for s.waiters.len > 0 && s.admits(s.waiters.first.mode) {
		do = s.serveFirst(do)
	}
	// 2. A grant without holders is released if it is finished or in anybody's way.
	if g := s.grant; g != nil && g.holders == 0 && (g.finished || g.wanted || s.waiters.len > 0) {
		s.grant = nil
		s.checkDelayed = false
		do = s.startRelease(g, do)
	}
	// 3. The process requests what the first waiter needs, and nothing else. Tries inherit
	// neither an answered request nor a place in the Redis queue.
	if c := s.claim; c.exists && !c.inFlight && (!s.needs(c.mode) || s.onlyTries()) {
		do = s.withdraw(do)
	}
	do = s.requestForFirst(do)
	// 4. A try fails unless a reply in flight may still serve it. If none is in flight after
	// rule 3, a holder or a waiter in this queue is in its way. Writers fail first, because
	// that may let the readers behind them in.
	for _, mode := range [...]Mode{Write, Read} {
		if s.tries == 0 || !s.isBusy(mode) {
			continue
		}
		hasMode := func(w *waiter) bool { return w.mode == mode }
		if failed := s.failTries(hasMode, do); len(failed) > len(do) {
			return s.advance(failed)
		}
	}
	return do
}

// admits reports whether one more goroutine may hold the grant in the given mode.
func (s *state) admits(mode Mode) bool {
	g := s.grant
	switch {
	case g == nil || g.mode != mode || g.finished:
		return false
	case mode != Read:
		return g.holders == 0 && len(s.lostReads) == 0
	}
	return !g.wanted && !g.needsCheck
}

// excludes reports whether the current holders of g conflict with mode. g may be nil.
func (g *grant) excludes(mode Mode) bool {
	return g != nil && g.holders > 0 && (g.mode != Read || mode != Read)
}

// blocker returns a grant whose holders must unlock before a waiter in the given mode can be
// served, or nil. Lost readers block a writer, and so the readers behind it.
func (s *state) blocker(mode Mode) *grant {
	switch {
	case len(s.lostReads) > 0 && (mode == Write || s.firstHas(Write)):
		return s.lostReads[0]
	case s.grant.excludes(mode):
		return s.grant
	}
	return nil
}

func (s *state) serveFirst(do []action) []action {
	do = append(do, action{kind: doHold, waiter: s.waiters.first, grant: s.grant})
	s.grant.holders++
	s.remove(s.waiters.first)
	return do
}

// serveReaders serves the readers at the front, which have waited for the same reply.
func (s *state) serveReaders(do []action) []action {
	for s.firstHas(Read) {
		do = s.serveFirst(do)
	}
	return do
}

// eachTry yields the tries, and the loop may remove them. It looks from the back, because a try
// does not stay long.
func (s *state) eachTry(yield func(*waiter) bool) {
	for next, left := s.waiters.last, s.tries; left > 0; {
		w := next
		next = w.prev
		if !w.try {
			continue
		}
		left--
		if !yield(w) {
			return
		}
	}
}

// failTries fails the tries for which match returns true.
func (s *state) failTries(match func(w *waiter) bool, do []action) []action {
	for try := range s.eachTry {
		if match(try) {
			s.remove(try)
			do = append(do, action{kind: doFail, waiter: try})
		}
	}
	return do
}

// firstHas reports whether there is a first waiter, and it has the given mode.
func (s *state) firstHas(m Mode) bool { return s.waiters.len > 0 && s.waiters.first.mode == m }

func anyWaiter(*waiter) bool { return true }

// failFirst fails the first waiter, if it has the given mode.
func (s *state) failFirst(mode Mode, do []action) []action {
	if s.firstHas(mode) {
		do = append(do, action{kind: doFail, waiter: s.waiters.first})
		s.remove(s.waiters.first)
	}
	return s.advance(do)
}

// anyPanics reports whether an error would make one of the waiters panic.
func (s *state) anyPanics() bool {
	for w := range s.waiters.from(0) {
		if w.panics {
			return true
		}
	}
	return false
}

// failUnlessPanics fails the waiters that can return an error. An event must follow.
func (s *state) failUnlessPanics(do []action) []action {
	for _, w := range slices.Collect(s.waiters.from(0)) {
		if !w.panics {
			s.remove(w)
			do = append(do, action{kind: doFail, waiter: w})
		}
	}
	return do
}

// isBusy reports whether it is certain that a queued try cannot get the lock without waiting.
func (s *state) isBusy(mode Mode) bool {
	if s.blocker(mode) != nil {
		return true
	}
	return s.releasing == 0 && !s.checking && !s.claim.inFlight
}

// refuses reports whether a try would fail as soon as it was queued.
func (s *state) refuses(mode Mode) bool {
	return s.blocker(mode) != nil || !s.onlyTries() && !s.lastFailed && s.isBusy(mode)
}

// onlyTries reports whether no goroutine is prepared to wait for the lock.
func (s *state) onlyTries() bool { return s.waiters.len == s.tries }

// needs reports whether the first waiter needs a new grant in the given mode. A
// writer queues in Redis even while local readers still hold the lock. It does not if their lease
// has ended: Redis would grant it a lock that it cannot use, and keep other processes out.
func (s *state) needs(mode Mode) bool {
	if !s.firstHas(mode) || mode == Write && len(s.lostReads) > 0 {
		return false
	}
	return s.grant == nil || s.grant.mode == Read && mode == Write && s.shouldQueue()
}

// inherits reports whether the waiters take over c from a waiter that has given up. If not, a place
// that c has in the Redis queue will be withdrawn, and may refuse tries until then.
func (s *state) inherits(c claimState) bool {
	return s.waiters.len > 0 && (!c.queued || s.firstHas(c.mode) && !s.onlyTries())
}

// shouldQueue reports whether a request should join the Redis queue: whether
// any of the leading waiters that have the same mode is not a try.
func (s *state) shouldQueue() bool {
	for w := s.waiters.first; w != nil && s.firstHas(w.mode); w = w.next {
		if !w.try {
			return true
		}
	}
	return false
}

// requestForFirst starts the request or the check that the first waiter needs, if any.
func (s *state) requestForFirst(do []action) []action {
	if s.waiters.len == 0 || s.releasing > 0 {
		return do
	}
	mode := s.waiters.first.mode
	retryNow := s.lastFailed && s.tries > 0 || s.onlyTries() // a try cannot wait for the next poll
	if g := s.grant; g != nil && g.mode == Read && mode == Read {
		if s.checking || s.checkDelayed && !retryNow {
			return do
		}
		s.checking, g.needsCheck, g.wanted = true, true, false // only newer signals count
		s.checkDelayed = false
		s.checkNumber = s.nextNumber()
		return append(do, action{kind: doCheck, grant: g})
	}
	if !s.needs(mode) {
		return do
	}
	if !s.claim.exists {
		s.claim = claimState{exists: true, mode: mode}
	}
	if c := &s.claim; !c.inFlight && (!c.queued || retryNow) {
		c.queued = c.queued || s.shouldQueue()
		c.inFlight = true
		do = append(do, action{kind: doRequest})
	}
	return do
}

func (s *state) withdraw(do []action) []action {
	s.claim = claimState{}
	return append(do, action{kind: doWithdraw})
}

// nextNumber returns the number of a request, check or ballot that begins now.
func (s *state) nextNumber() uint64 {
	s.sent++
	return s.sent
}

func (s *state) startRelease(g *grant, do []action) []action {
	s.releasing++
	return append(do, action{kind: doRelease, grant: g})
}

// setAside makes room for a new grant when the lease of a read grant has ended.
// The old grant is released when its last holder unlocks.
func (s *state) setAside(do []action) []action {
	g := s.grant
	s.grant, s.checkDelayed = nil, false
	if g.holders == 0 {
		return s.startRelease(g, do)
	}
	s.lostReads = append(s.lostReads, g)
	return do
}

func (s *state) remove(w *waiter) {
	if w.try {
		s.tries--
	}
	s.waiters.remove(w)
}

// hasWriter reports whether a goroutine holds the lock exclusively.
func (s *state) hasWriter() bool { return s.grant.excludes(Read) }

// waitsFor reports whether the holders of g block a waiter that is not a try.
func (s *state) waitsFor(g *grant) bool {
	w := s.waiters.first
	for w != nil && (w.try || !g.excludes(w.mode)) {
		w = w.next
	}
	return w != nil
}

// unused reports whether nothing is held, awaited or in flight.
func (s *state) unused() bool {
	return s.waiters.len == 0 && s.grant == nil && !s.claim.exists &&
		len(s.lostReads) == 0 && s.releasing == 0 && !s.checking
}

// The events.

// tryAddHolder is the fast path of onEnqueue. It applies rule 1 to a goroutine that
// has not queued, and reports whether that is now a holder.
func (s *state) tryAddHolder(mode Mode) bool {
	if s.waiters.len > 0 || !s.admits(mode) {
		return false
	}
	s.grant.holders++
	return true
}

// onEnqueue handles a new call that locks.
func (s *state) onEnqueue(w *waiter, do []action) []action {
	w.sentBefore = s.sent
	s.waiters.push(w)
	if w.try {
		s.tries++
	}
	return s.advance(do)
}

// onGiveUp handles a waiter that has stopped waiting.
func (s *state) onGiveUp(w *waiter, do []action) []action {
	if w.listed {
		s.remove(w)
	}
	return s.advance(do)
}

// onUnlock handles an unlock by a holder of g. If that was the last holder and
// finished is set, g is released rather than handed off or retained.
func (s *state) onUnlock(g *grant, finished bool, do []action) []action {
	g.holders--
	switch {
	case g.holders > 0:
	case g != s.grant: // it was lost or detached
		s.lostReads = slices.DeleteFunc(s.lostReads, func(lost *grant) bool { return lost == g })
		do = s.startRelease(g, do)
	default:
		g.finished, s.checkDelayed = g.finished || finished, false
	}
	return s.advance(do)
}

// onDetach forgets the grant, which has a holder, so that the waiters queue behind it
// in Redis, as another process would. It is released when its holder unlocks.
func (s *state) onDetach(do []action) []action {
	s.grant.detached = true
	s.grant = nil
	return s.advance(do)
}

// onRequest records that a request of the claim begins: for a doRequest, or because the claim
// repeats one by itself. Its refusal applies to the tries of its mode that are queued now.
func (s *state) onRequest() {
	s.claim.inFlight = true
	s.claim.request = s.nextNumber()
	s.claim.ballot = s.claim.request
}

// onBallot records that a quorum votes again on the same request.
func (s *state) onBallot() { s.claim.ballot = s.nextNumber() }

// onAdopted gives an unused Lock the grant of a gate's claim, with one holder.
func (s *state) onAdopted(g *grant) {
	s.grant = g
	g.holders = 1
}

// onGranted handles the success of the claim. The lease of an older grant must have ended.
func (s *state) onGranted(g *grant, do []action) []action {
	if s.grant != nil {
		do = s.setAside(do)
	}
	s.grant, s.claim, s.checkDelayed, s.lastFailed = g, claimState{}, false, false
	g.finished = s.waiters.len == 0 // all have given up
	if g.mode == Read {
		do = s.serveReaders(do)
	}
	return s.advance(do)
}

// onRefused handles a reply that the lock is busy. It fails the tries that began before the
// request, and those behind a waiter that keeps waiting. The others share the next request.
func (s *state) onRefused(do []action) []action {
	c := &s.claim
	c.inFlight, s.lastFailed = false, false
	do = s.failTries(func(w *waiter) bool { return w.mode == c.mode && w.predates(c.request) }, do)
	if s.waiters.len > 0 && !s.waiters.first.try {
		do = s.failTries(anyWaiter, do)
	}
	return s.advance(do)
}

// onTransientError handles a failed request that can be retried. It fails all tries.
func (s *state) onTransientError(do []action) []action {
	s.claim.inFlight, s.lastFailed = false, true
	return s.advance(s.failTries(anyWaiter, do))
}

// onPermanentError fails the first waiter. The next one gets a claim of its own.
func (s *state) onPermanentError(do []action) []action {
	mode := s.claim.mode
	return s.failFirst(mode, s.withdraw(do))
}

// onAbandoned stops waiting for the claim's reply. Remaining waiters get a new claim.
func (s *state) onAbandoned(do []action) []action { return s.advance(s.withdraw(do)) }

// onWanted handles a signal that another process wants the lock.
func (s *state) onWanted(g *grant, do []action) []action {
	if s.grant != g {
		return do
	}
	g.wanted = true
	return s.advance(do)
}

// A checkResult is the outcome of a check for other waiters.
type checkResult int

const (
	checkUnknown checkResult = iota // a transient error
	checkNoWaiters
	checkFoundWaiters
)

// onChecked handles the outcome of a check. Queued readers join g only if nobody waits.
func (s *state) onChecked(g *grant, result checkResult, do []action) []action {
	s.checking, s.lastFailed = false, result == checkUnknown
	if s.grant != g {
		return s.advance(do)
	}
	switch result {
	case checkUnknown:
		do = s.failTries(anyWaiter, do)
	case checkFoundWaiters:
		do = s.failTries(func(w *waiter) bool { return w.predates(s.checkNumber) }, do)
	}
	switch {
	case result != checkNoWaiters:
		g.wanted, s.checkDelayed = true, true
	case g.wanted:
		// A signal came during the check. It may only mean that the subscriber
		// became active, so advance checks again.
	default:
		g.needsCheck = false
		do = s.serveReaders(do)
	}
	return s.advance(do)
}

// onCheckFailed handles a permanent error from a check. It fails the first queued reader.
func (s *state) onCheckFailed(do []action) []action {
	s.checking = false
	return s.failFirst(Read, do)
}

// onCheckDue allows the next check.
func (s *state) onCheckDue(do []action) []action {
	s.checkDelayed = false
	return s.advance(do)
}

// onReleased handles the end of a release.
func (s *state) onReleased(do []action) []action {
	s.releasing--
	return s.advance(do)
}

// onLeaseLost handles the end of g's lease. Its holders still block the waiters that conflict
// with them.
func (s *state) onLeaseLost(g *grant, do []action) []action {
	if s.grant != g || g.mode != Read {
		return s.onFinished(g, do)
	}
	return s.advance(s.setAside(do))
}

// onFinished has g released as soon as it has no holders.
func (s *state) onFinished(g *grant, do []action) []action {
	if s.grant != g {
		return do
	}
	g.finished = true
	return s.advance(do)
}
