// Package collect decides for how long a call for several IDs may keep those that it has collected,
// while it waits for another. It only calculates: the caller supplies the time.
//
// The call tries all the IDs that it lacks. If some are busy, it waits in the queue of the first,
// in byte order, and at once gives back the later ones that it has just got. When its wait ends, it
// tries the rest again. A wait is in order if every ID that the call holds sorts before the awaited
// one, and otherwise out of order.
//
// Keeping the collected IDs for the whole wait would block what nobody uses, and one slow holder
// would spread to all IDs. Keeping none would starve a call whose IDs are never free together. So:
//
//	A call keeps its IDs for a small share of the time that it had waited for them. Then it
//	gives them back, but keeps its place in the queue. Each time, that share doubles.
//
// So its first wait holds nothing, and a call that keeps losing holds on for longer. Of two calls
// that wait for each other, the one that is out of order must give way first, or they would swap
// their IDs again and again. So out of order, one wait may take only a quarter of that time, and a
// twelfth of the TTL. In order, the time is at least the few round trips that giving way takes.
// That minimum doubles too.
//
// On a Cluster, a master that does not answer must not block the IDs of the others either. So while
// replies are missing, a call keeps its IDs only for a second more than it has waited so far. It
// takes them again once the replies have come.
//
// # No deadlock
//
// In a cycle of calls that each wait for an ID of the next, the IDs cannot increase all the way
// around. So one call waits out of order, and gives its IDs back.
//
// # No livelock, and no starvation
//
// Assume that Redis works and loses no lease, that there are finitely many callers, and that each
// function that runs under a lock ends.
//
// Then every wait for an ID has a bound that does not depend on the shares. The queues are fair, so
// it is enough to bound each hold, from the last ID down. A call that holds an ID and is not yet
// using it waits at most once for each of its other IDs: out of order, which is bounded by the TTL,
// or for a later ID, which is bounded by induction.
//
// A call that gives its IDs back out of order waits for an earlier ID than it had. So after a few
// such steps it waits in order, and it stays in order for as long as it keeps its IDs. It cannot
// lose for ever, because its time soon exceeds the sum of those bounds.
//
// # Other versions
//
// Both proofs need of other calls only that each of their waits is in order or has a bound. That
// is true of released versions, which keep their IDs for the whole of a wait in order, and of a
// program that locks single IDs in byte order.
//
// # Leases that end
//
// A lease without renewal, or with a maximum hold, must still be useful when the call returns. So
// the time stops growing at a third of its life, and a call may starve if two of its IDs always
// take longer than that.
package collect

import "time"

const (
	// The first share is so small that waiting calls hold an ID for a negligible part of its time. It
	// reaches 1 after eight losses. A fixed share does not work: the whole time waited slows
	// transfers between a few accounts by a quarter, and a sixteenth starves a call for 12 busy IDs.
	shareDivisor = 256

	// A lease may be a third of its TTL old when a waiter learns of the grant. So if the call keeps
	// it for a third of its life, a third is left.
	lifeDivisor = 3

	// A call that is out of order gives way well before one of about the same age that is not.
	outOfOrderDivisor = 4

	// Both calls try, one gives way, and the other is granted its ID. One round trip is in reserve.
	// Without these, calls for the same two IDs get less than half as many turns 10 ms from Redis.
	minTrips = 4

	// A virtual network needs something to double. A slower reply was probably held up by a stall.
	minTrip = time.Microsecond
	maxTrip = 50 * time.Millisecond

	// A master that is slower than replySlack costs more requests on the others.
	replySlack = time.Second
)

// A Budget is the time for which one call may keep its IDs. It is not safe for concurrent use.
type Budget struct {
	ttl, life time.Duration
	began     time.Time

	scale float64       // doubles with each collection
	since time.Time     // when the current one began
	share time.Duration // for which that may last
	trips time.Duration // for which it may last in order, if that is longer
}

// NewBudget returns the Budget of a call that begins now. Its leases have that ttl, and last for
// life if they are not lost.
func NewBudget(now time.Time, ttl, life time.Duration) Budget {
	return Budget{ttl: ttl, life: life, began: now, scale: 1, since: now}
}

// Restart records that a wait has ended, after which the call has only the awaited ID. trip is how
// long a request takes.
func (b *Budget) Restart(now time.Time, trip time.Duration) {
	scaled := func(d time.Duration) time.Duration {
		return time.Duration(min(b.scale*float64(d), float64(b.life/lifeDivisor)))
	}
	b.since = now
	b.share = scaled(now.Sub(b.began) / shareDivisor)
	b.trips = scaled(minTrips * min(max(trip, minTrip), maxTrip))
	b.scale *= 2
}

// InOrder returns for how long the call may keep its IDs, if it begins a wait in order now. The
// result may be negative.
func (b *Budget) InOrder(now time.Time) time.Duration {
	return max(b.share, b.trips) - now.Sub(b.since)
}

// OutOfOrder is InOrder for a wait out of order.
func (b *Budget) OutOfOrder(now time.Time) time.Duration {
	return min(b.share-now.Sub(b.since), min(b.share, b.ttl/lifeDivisor)/outOfOrderDivisor)
}

// ForReplies returns for how long the call may keep its IDs from now on, while it waits for Redis
// to answer its tries of the others.
func (b *Budget) ForReplies(now time.Time) time.Duration {
	return now.Sub(b.began) + replySlack
}
