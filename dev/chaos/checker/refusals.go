package checker

import (
	"cmp"
	"slices"
)

// A try that is refused as busy reads the model's state: at some moment of the call, the key must
// be held or awaited. Another refused try is no such reason, and no fault is an exemption.
//
// The calls alone do not show all that keeps a key busy. Redis may have a minimum hold, a retained
// lease, a dead waiter, a quorum's vote, or the grant to a late request. The simulation therefore
// records what the servers store. Those times are known, as are the times at which goroutines wait
// and hold, so a refusal that overlaps one is legal in any order of the calls, and is omitted.
//
// The other refusals need a writer whose locking or unlocking call was in progress. Only the
// order of the calls decides whether it held the lock, so they take part in the search.

// An Occupancy is an interval in which a server stored holders or waiters for a key.
type Occupancy struct {
	Key      int
	From, To Instant
	Occupants
}

// Occupants describes the holders and waiters that a server stores for a key.
type Occupants struct {
	Writer  string // lease ID, or ""
	Readers bool
	Permits int
	Waiters bool
}

// refusedAsBusy reports whether o is a try of one key that returned neither the lock nor an error.
func (o *Op) refusedAsBusy() bool { return o.Try && !o.Multi && !o.GaveUp && o.Refused != 0 }

// refusedDuring reports whether the refused call of o was in progress at some time from a to b.
func (o *Op) refusedDuring(a, b Instant) bool { return a <= o.Refused && b >= o.Called }

// blocks reports whether c is a reason to refuse try.
func (h *History) blocks(c Occupants, try *Op) bool {
	limit := 1
	if try.Limit > 0 {
		limit = max(1, h.Permits)
	}
	return c.Writer != "" || c.Waiters || c.Readers && !try.Read || c.Permits >= limit
}

// blockedByOps reports whether goroutines waited or held during try, even with lost leases.
func (h *History) blockedByOps(try *Op) bool {
	var c Occupants
	for _, o := range h.Ops {
		if o.Key != try.Key || o.Called > try.Refused {
			continue
		}
		ended := cmp.Or(h.Processes[o.Process].Ended, never)
		if (!o.Try || o.Multi) && try.refusedDuring(o.Called, cmp.Or(o.Granted, o.Refused, ended)) {
			return true
		}
		if o.Dropped {
			ended = o.Lost
		}
		switch {
		case !o.granted() || !try.refusedDuring(o.Granted, cmp.Or(o.UnlockCalled, ended)):
		case o.Read:
			c.Readers = true
		case o.Limit > 0:
			c.Permits++
		default:
			return true
		}
	}
	return h.blocks(c, try)
}

// writerOf returns the op among grants whose calls account for all of c, or nil: a writer on a
// single server, whose locking call began c and whose unlocking call ended it.
func (h *History) writerOf(c *Occupancy, grants []*Op) *Op {
	if h.Servers > 0 || c.Waiters {
		return nil
	}
	for _, o := range grants {
		if o.ID != c.Writer || o.mode() > 0 || !o.Released {
			continue
		}
		began := o.Called <= c.From && c.From <= o.Granted
		ended := o.UnlockCalled <= c.To && c.To <= o.Unlocked
		if began && ended && !h.mayLose(o.Key, o.Called, o.Unlocked) {
			return o
		}
	}
	return nil
}

// refusals holds the refused tries of a key that no known interval explains.
type refusals struct {
	groundless []*Op        // illegal in any order
	searched   []*Op        // legal only while one of writers holds; see innermost
	writers    map[*Op]bool // the writers whose calls overlap them
}

// refusalsOf classifies the refused tries of key.
func (h *History) refusalsOf(key int) refusals {
	r := refusals{writers: make(map[*Op]bool)}
	if !h.ServersWatched {
		return r
	}
	writers, others := h.splitOccupancies(key)
	for _, try := range h.Ops {
		explains := func(c *Occupancy) bool {
			return try.refusedDuring(c.From, c.To) && h.blocks(c.Occupants, try)
		}
		if try.Key != key || !try.refusedAsBusy() ||
			slices.ContainsFunc(others, explains) || h.blockedByOps(try) {
			continue
		}
		list := &r.groundless
		for _, o := range writers {
			if try.refusedDuring(o.Called, o.Unlocked) {
				r.writers[o] = true
				list = &r.searched
			}
		}
		*list = append(*list, try)
	}
	r.searched = innermost(r.searched)
	return r
}

// splitOccupancies returns the writers that account for occupancies of key, and the other ones.
func (h *History) splitOccupancies(key int) (writers []*Op, others []*Occupancy) {
	grants := h.grantsOf(key)
	for _, c := range h.Occupancies {
		if c.Key != key {
			continue
		}
		if o := h.writerOf(c, grants); o != nil {
			writers = append(writers, o)
		} else {
			others = append(others, c)
		}
	}
	return writers, others
}

// innermost omits the tries, which are in call order, that enclose a later one: they are legal if
// it is. The rest also return in call order, so they can take effect in that order if in any.
// Requiring it spares the search the subsets of concurrent tries.
func innermost(tries []*Op) (inner []*Op) {
	for _, o := range tries {
		for len(inner) > 0 && inner[len(inner)-1].Refused >= o.Refused {
			inner = inner[:len(inner)-1]
		}
		inner = append(inner, o)
	}
	return inner
}

// checkStaleRefusals finds tries that were refused although their process cannot have known that
// the lock was busy, even if it was. It knows so only from its own holders and waiters, and from
// requests that it sent during the call.
func checkStaleRefusals(h *History) []Violation {
	f := &Findings{Checker: "stale refusal"}
	for _, o := range h.Ops {
		if o.refusedAsBusy() && !h.refusedByRedis(o) && !h.usedInProcess(o) {
			f.Add(o.Key, "%s was refused by no goroutine of its process, and no new request", o)
		}
	}
	return f.Violations
}

// refusedByRedis reports whether try's process sent a request and had it refused during the call.
func (h *History) refusedByRedis(try *Op) bool {
	first, _ := slices.BinarySearchFunc(h.Requests, try.Called,
		func(q *Request, at Instant) int { return cmp.Compare(q.Sent, at) })
	for _, q := range h.Requests[first:] {
		if q.Sent > try.Refused {
			break
		}
		ours := q.Process == try.Process && q.Key == try.Key
		if ours && q.Script == Acquire && q.Outcome == No && q.Replied <= try.Refused {
			return true
		}
	}
	return false
}

// usedInProcess reports whether a goroutine of try's process may have held or awaited the lock
// during the call. Its calls count in full, because a real process records them late.
func (h *History) usedInProcess(try *Op) bool {
	return slices.ContainsFunc(h.Ops, func(o *Op) bool {
		if o.Process != try.Process || o.Key != try.Key || o.refusedAsBusy() {
			return false
		}
		until := cmp.Or(o.Refused, o.Unlocked, never)
		if o.Dropped {
			until = o.Lost
		}
		return try.refusedDuring(o.Called, until)
	})
}
