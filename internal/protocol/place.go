package protocol

import (
	"cmp"
	"time"
)

// A PlaceExpiry says when a waiter gives up its place in the queue. The zero value means never.
type PlaceExpiry struct {
	End    time.Time     // in real time
	Margin time.Duration // for this long before End, it is leaving: other waiters go first

	leavingAt int64 // see ForQuorum
}

// Leaving returns when the waiter starts to leave.
func (e PlaceExpiry) Leaving() time.Time { return e.End.Add(-e.Margin) }

func (e PlaceExpiry) leavingIn() time.Duration { return max(0, time.Until(e.Leaving())) }

// ForQuorum returns e for a Ballot with a token that has just been proposed. Voters must agree on
// who is next, so they get Leaving on the clock of the tokens, not as a time from their request.
func (e PlaceExpiry) ForQuorum(token int64) PlaceExpiry {
	if !e.End.IsZero() {
		e.leavingAt = token + e.leavingIn().Microseconds()
	}
	return e
}

// appendArgs appends the last two arguments of a script that queues a waiter. It omits them if the
// place needs another request before its end anyway, because that is a TTL away.
func (e PlaceExpiry) appendArgs(args []any, ttl time.Duration) []any {
	if e.End.IsZero() {
		return args
	}
	// The place must outlast its waiter, although this and the server's time are both rounded down.
	goneIn := max(0, time.Until(e.End)).Milliseconds() + 2
	if goneIn > ttl.Milliseconds() {
		return args
	}
	return append(args, cmp.Or(e.leavingAt, e.leavingIn().Microseconds()), goneIn)
}
