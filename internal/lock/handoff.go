package lock

import (
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A process hands the lock from goroutine to goroutine, and lets readers in
// beside others, without Redis. Other processes wait meanwhile, so that is
// bounded:
//
//   - In time: a process goes on for HandOffTime after it got the lock from
//     Redis. A turn that goes through Redis costs a round trip or two, 0.1 to 1
//     ms. That is at most a tenth of HandOffTime, so a longer time would gain
//     little.
//   - In number: to the tokens that were reserved. Each writer has a token of
//     its own. A token is worth a microsecond (see token.lua) and a hand-off
//     takes about one, so tokens do not run ahead of the server's clock.
//
// A process that hears of others goes on for as long as it hears of none. Both
// bounds count from when it does. Readers hear of others where the mailbox was
// open before Redis said that nobody waits. Where they do not, a reader that
// comes later than HandOffTime has Redis asked again.
//
// A writer's lease is not handed off if its ID was asked for, or if it was
// extended: its holder made it its own. Nor is a lease without renewal: each
// holder gets a whole ttl.
const (
	HandOffTime = 10 * time.Millisecond
	MaxHandOffs = 4096

	// fewTokens are reserved for each writer, once goroutines have taken turns.
	// They are worth less time than a release takes.
	fewTokens = 16
)

// goesOnLocked reports whether this process goes on with g, whose last
// goroutine unlocks now, and prepares the next hold.
func (l *Lock) goesOnLocked(g *grant, now time.Time) bool {
	switch {
	case g.spent:
		return false
	case len(l.line) == 0:
		return l.retainLocked(g, now)
	case g.mode == Read || l.line[0].mode == Read || !l.mayHandOffLocked(g, now):
		return false
	}
	if !g.succeed(now) {
		return false
	}
	if !g.undisturbed() {
		g.passed++
	}
	return true
}

// mayHandOffLocked reports whether the turn of this process goes on at now.
func (l *Lock) mayHandOffLocked(g *grant, now time.Time) bool {
	if l.MinHold > 0 || l.NoRenewal { // count from an acquisition
		return false
	}
	return g.undisturbed() || now.Sub(g.turn) < HandOffTime && g.passed < g.last-g.first
}

// undisturbed reports whether no other process wants the lock, and this one
// would hear of it.
func (g *grant) undisturbed() bool { return g.hears && !g.wanted }

// succeed prepares the hold that follows under g, from now on. If no user has
// seen the last one, it stays: then nobody can tell the two apart. It returns
// false if the lease is lost, the last hold its holder's own, or no token left.
func (g *grant) succeed(now time.Time) bool {
	h := g.hold
	if !g.lease.CanAddHolder(now) {
		return false
	}
	if !h.shown.Load() {
		return true
	}
	fence, ok := g.tokenAfter(h.fence)
	if !ok || !h.fate.CompareAndSwap(undecided, handedOff) {
		return false
	}
	if h.end != nil {
		h.end()
	}
	g.lease.CancelBound()
	g.hold = &Hold{grant: g, fence: fence}
	return true
}

// tokenAfter returns the token of the hold that follows one with that token. ok
// is false if there is none. Readers under one grant have one token: no writer
// comes between them.
//
// A process that may have the lock for longer than HandOffTime uses at most one
// token for each microsecond of real time, apart from the first few. So its
// tokens do not run ahead of the server's clock, and a later holder has a
// higher token even if the server loses the fence. (A grant and its release
// take longer than the first few tokens are worth.)
func (g *grant) tokenAfter(token int64) (next int64, ok bool) {
	if g.mode == Read {
		return token, true
	}
	if used := token - g.first; g.hears && used >= fewTokens {
		if !spinUntil(g.known.Add(time.Duration(used-fewTokens) * time.Microsecond)) {
			return 0, false
		}
	}
	return token + 1, token < g.last
}

// spinUntil waits for a moment until due, and reports whether it came. To sleep
// would take longer.
func spinUntil(due time.Time) bool {
	const longest, mostLooks = 5 * time.Microsecond, 1000 // in a bubble no time passes
	for range mostLooks {
		left := time.Until(due)
		if left <= 0 {
			return true
		}
		if left > longest {
			break
		}
	}
	return false
}

// reserveLocked returns how many tokens a request reserves, for hand-offs and
// for later uses of the lease.
func (l *Lock) reserveLocked(c *claim) int64 {
	switch {
	case c.mode == Permit:
		return protocol.PermitTokens
	case c.mode == Read || l.NoRenewal:
		return 0
	case c.retains || len(l.line) > 1:
		return MaxHandOffs
	case l.turns:
		return fewTokens
	}
	return 0
}
