package lock

import (
	"time"
)

// A process hands the lock from one goroutine to the next, and admits further
// readers, without a request to Redis. Other processes wait meanwhile, so its
// turn is limited in two ways:
//
//   - To HandOffTime after the grant. Going through Redis costs one or two round
//     trips, 0.1 to 1 ms. That is at most a tenth of HandOffTime, so a longer
//     turn would gain little.
//   - To the fencing tokens that it reserved, because each writer needs its own.
//     A token stands for a microsecond (see token.lua), and a hand-off takes
//     about as long, so tokens do not run ahead of the server's clock.
//
// If the process would be notified of other waiters, both limits count from the
// first notification. For readers that is so if the subscriber was active before
// Redis reported an empty queue. Otherwise a reader that arrives more than
// HandOffTime after that report triggers a new check (see grant_readers.go).
//
// A pinned hold is not handed off, because others may know its ID. Neither is a
// lease without renewal, because each holder must get a full TTL.
const (
	HandOffTime = 10 * time.Millisecond
	MaxHandOffs = 4096

	// fewTokens is the reserve of a lone writer on a Lock that has had hand-offs.
	// That many microseconds pass during any release.
	fewTokens = 16
)

// keepGrantLocked decides whether to hand off or retain g, whose last holder is
// unlocking. If so, it prepares the next hold and returns true.
func (l *Lock) keepGrantLocked(g *grant, now time.Time) bool {
	switch {
	case g.finished || g.detached:
		return false
	case l.state.waiters.len == 0:
		return !g.isCollected() && g.retainLocked(now)
	case g.mode == Read || l.state.waiters.first.mode == Read:
		return false
	case !g.mayHandOff(now) || !g.nextHold(now):
		return false
	}
	if !g.knownUnwanted() {
		g.handOffsLeft--
	}
	return true
}

// limitTurnLocked detaches the new grant g of an exclusive Acquire as soon as it cannot be
// handed off. The timer uses real time, because a fake clock may never advance.
func (l *Lock) limitTurnLocked(g *grant, do []action) []action {
	if !l.cfg.group.byKey() || g.mode != Write {
		return do
	}
	if !g.mayHandOff(g.turnStart) {
		return g.detachLocked(do)
	}
	time.AfterFunc(HandOffTime, func() { l.dispatch(g.detachLocked) })
	return do
}

// detachLocked is the event that makes the waiters of g's Lock wait for g in Redis.
func (g *grant) detachLocked(do []action) []action {
	l := g.lock
	if l.state.grant != g {
		return do
	}
	l.recordRefusalLocked(g.asRefusal())
	return l.state.onDetach(do)
}

// mayHandOff reports whether this process's turn is still within its limits.
func (g *grant) mayHandOff(now time.Time) bool {
	if cfg := g.lock.cfg; cfg.MinHold > 0 || cfg.NoRenewal { // both count from a grant
		return false
	}
	return g.knownUnwanted() || g.handOffsLeft > 0 && now.Sub(g.turnStart) < HandOffTime
}

// knownUnwanted reports whether g would be recalled if another process wanted it, and was not.
func (g *grant) knownUnwanted() bool { return g.isRecallable() && !g.wanted }

// nextHold ends the current hold of g and prepares the next. A hold that the
// user never saw is reused, since nobody can tell the difference. nextHold
// returns false if the lease is ending, the hold is pinned, or no token is left.
func (g *grant) nextHold(now time.Time) bool {
	h := g.hold
	if !g.lease.CanAddHolder(now) {
		return false
	}
	if !h.exposed.Load() {
		return true
	}
	token, ok := g.tokenAfter(h.token)
	if !ok || !h.status.CompareAndSwap(transferable, handedOff) {
		return false
	}
	if h.cancel != nil {
		h.cancel()
	}
	g.lease.CancelBound()
	g.hold = &Hold{grant: g, token: token}
	return true
}

// tokenAfter returns the fencing token for the next hold, if one is available.
// All readers of a grant share one token, because no writer comes between them.
//
// A recallable grant can outlast HandOffTime, so beyond fewTokens it uses at
// most one token per microsecond of real time. Its tokens thus never run ahead
// of the server's clock, and the next process gets a higher token even if the
// server loses the fence key.
func (g *grant) tokenAfter(token int64) (next int64, ok bool) {
	if g.mode == Read {
		return token, true
	}
	if used := token - g.firstHold.token; g.isRecallable() && used >= fewTokens {
		if !spinUntil(g.retention.received.Add(time.Duration(used-fewTokens) * time.Microsecond)) {
			return 0, false
		}
	}
	return token + 1, token < g.lastToken
}

// spinUntil busy-waits until t, because sleeping would take much longer. It
// returns false if t is more than a few microseconds away.
func spinUntil(t time.Time) bool {
	const maxSpin, maxIterations = 5 * time.Microsecond, 1000 // under synctest, no time passes
	for range maxIterations {
		left := time.Until(t)
		if left <= 0 {
			return true
		}
		if left > maxSpin {
			break
		}
	}
	return false
}

// tokensToReserveLocked returns how many extra fencing tokens the claim should
// reserve, for hand-offs and for reuse after retention.
func (l *Lock) tokensToReserveLocked() int64 {
	switch {
	case l.state.claim.mode == Read || l.cfg.NoRenewal:
		return 0
	case l.retains || l.state.waiters.len > 1:
		return MaxHandOffs
	case l.hadHandOffs:
		return fewTokens
	}
	return 0
}
