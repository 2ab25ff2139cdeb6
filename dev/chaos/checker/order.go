package checker

import (
	"cmp"
	"slices"
)

// An arrival is an acquisition that went to Redis and was granted the lock. Its
// op is the first holder under the acquisition's ID.
type arrival struct {
	op      *Op
	sent    Instant // when the first request was sent
	refused Instant // when it had queued on a majority of the servers, or 0
	live    bool    // it kept polling a majority in time until it was granted
}

// arrivals returns the arrivals of a key, in the order of their tokens.
func (h *History) arrivals(key int) (as []*arrival) {
	first := make(map[string]*Op) // by ID
	for _, o := range h.grantsOf(key) {
		if known := first[o.ID]; known == nil || o.Token < known.Token {
			first[o.ID] = o
		}
	}
	requested := make(map[string][]*Request) // by ID
	for _, q := range h.Requests {
		if q.Key == key && q.Script == Acquire {
			requested[q.ID] = append(requested[q.ID], q)
		}
	}
	for id, o := range first {
		if len(requested[id]) > 0 {
			as = append(as, h.arrival(o, requested[id]))
		}
	}
	slices.SortFunc(as, func(a, b *arrival) int { return cmp.Compare(a.op.Token, b.op.Token) })
	return as
}

// arrival builds o's arrival from its requests. It counts as queued and live if it is
// so on a majority of the servers, and as sent when the first request was sent.
func (h *History) arrival(o *Op, requests []*Request) *arrival {
	a := &arrival{op: o, sent: requests[0].Sent}
	if !o.Read || h.followsReader(requests[0]) {
		a.sent = h.firstSent(requests[0])
	}
	refused, refusedLive := h.newPerServer(), h.newPerServer()
	live := 0
	for server, requests := range h.byServer(requests) {
		if len(requests) == 0 {
			continue
		}
		at := h.arrivalAt(o, requests)
		refused[server] = at.refused
		if at.live {
			refusedLive[server] = at.refused
			live++
		}
	}
	a.refused, a.live = h.atMost(refused), live >= h.majority()
	if h.Servers > 0 {
		queued := h.atMost(refusedLive)
		a.refused, a.live = cmp.Or(queued, a.refused), queued != 0
	}
	return a
}

// firstSent returns when the process first requested the position of q, the first
// request of an ID. After SetLimit, a new ID takes over an earlier ID's position,
// and the readers of Acquire share that of the request that they waited behind.
func (h *History) firstSent(q *Request) Instant {
	for _, b := range h.Requests { // in send order
		if q.Position != 0 && b.GotPosition == q.Position && b.Process == q.Process &&
			b.Key == q.Key {
			return h.unansweredSince(b)
		}
	}
	return q.Sent
}

// unansweredSince returns when q was first sent, counting the unanswered attempts just before it.
// Any of them may have run, and got the position in q's reply.
func (h *History) unansweredSince(q *Request) Instant {
	since := q.Sent
	for _, b := range slices.Backward(h.Requests) {
		if b.ID != q.ID || b.Server != q.Server || b.Script != Acquire || b.Sent >= q.Sent {
			continue
		}
		if b.Outcome != Unknown {
			break
		}
		since = b.Sent
	}
	return since
}

// followsReader reports whether q, a reader's first request, may have a position: one that
// had waited there has just been granted the lock. Otherwise a stream of readers could pass
// a position on for ever, and starve a writer.
func (h *History) followsReader(q *Request) bool {
	return q.Position != 0 && slices.ContainsFunc(h.Requests, func(b *Request) bool {
		granted, ok := h.firstGranted[b.ID]
		if b.GotPosition != q.Position || b.Process != q.Process || b.Key != q.Key || !ok {
			return false
		}
		justNow := q.Sent.Since(granted) <= maxHandOff+h.roundTrips(setupTrips)
		return granted <= q.Sent && (justNow || !h.healthyBetween(granted, q.Sent))
	})
}

// arrivalAt is like arrival, but for a single server.
func (h *History) arrivalAt(o *Op, requests []*Request) *arrival {
	a := &arrival{op: o, sent: requests[0].Sent, live: requests[0].Outcome != Unknown}
	answered := requests[0] // the last request that got a reply
	for _, q := range requests {
		if q.Outcome == Unknown || q.Sent > o.Granted {
			continue
		}
		if a.refused == 0 && q.Outcome == No && q.Queues {
			a.refused = q.Replied
		}
		a.live = a.live && q.Replied.Since(answered.Sent) < h.TTL
		answered = q
	}
	a.live = a.live && o.Granted.Since(answered.Sent) < h.TTL
	return a
}

// checkOrder finds FIFO violations: a request was granted the lock ahead of one that had
// queued before it was sent. leaving.go has the exception.
//
// Tokens give the order of grants, except among concurrent readers, because a reader that
// repeats its request after the grant gets a new token. The same goes for permits, but
// there the grant times give the order, provided each waiter was notified.
//
// In a quorum, a process that calls more than positionSlack later gets a later position
// on every server, provided it knows the servers' time. The servers on which b queued
// refuse it, and since they are a majority, it cannot win. This assumes that none of them
// loses its waiters.
func checkOrder(h *History) []Violation {
	f := &Findings{Checker: "order"}
	for key := range h.Keys {
		as := h.arrivals(key)
		for i, b := range as {
			for _, a := range as[:i] { // granted before b
				// Goroutines that share a lock share its position; see checkLocalOrder.
				samePosition := a.op.Process == b.op.Process && !a.op.Single && a.op.Limit == 0
				if samePosition || h.unordered(a.op, b.op) {
					continue
				}
				overtook := b.refused != 0 && b.refused.Add(h.positionSlack()) < h.positionedAt(a) &&
					b.live && h.knowsTime(a.op, a.sent)
				if overtook && !h.mayPassOver(a, b) &&
					!h.exempt(b.op.Slot, breaksOrder, b.sent-h.aftermath(), b.op.Granted) {
					f.Add(key, "%s had queued %v before %s, but was granted the lock later",
						b.op, a.sent.Since(b.refused), a.op)
				}
			}
		}
	}
	return f.Violations
}

// unordered reports whether a and b may have been granted in either order,
// although a has the lower token.
func (h *History) unordered(a, b *Op) bool {
	return a.shares(b) && (a.Read || !h.zeroLatency() || b.Granted < a.Granted.Add(maxHandOff) ||
		!h.notifiedBetween(b.Called, b.Granted))
}

// checkLocalOrder finds goroutines that were granted the lock ahead of an earlier
// caller in the same process. Acquire has one queue for readers and another for writers.
// A queue of permits, or of Acquire's readers, gives each grant to its first waiter, so
// no fault exempts it.
func checkLocalOrder(h *History) []Violation {
	f := &Findings{Checker: "local order"}
	type queue struct {
		process, key int
		readers      bool
	}
	byQueue := make(map[queue][]*Op) // in call order
	for _, o := range h.Ops {
		if o.granted() && !o.Try && !o.Multi {
			q := queue{o.Process, o.Key, o.Single && o.Read}
			byQueue[q] = append(byQueue[q], o)
		}
	}
	for q, ops := range byQueue {
		for i, b := range ops {
			for _, a := range ops[:i] {
				lead := b.Called.Since(a.Called)
				if lead == 0 || a.Granted < b.Called {
					continue
				}
				overtook := b.Granted < a.Granted && (q.readers || !a.Read || !b.Read)
				exempt := a.Limit == 0 && !q.readers &&
					h.exempt(a.Slot, anyFault, a.Called-h.aftermath(), a.Granted)
				if overtook && !exempt {
					f.Add(a.Key, "%s called %v before %s, but was granted the lock later",
						a, lead, b)
				}
			}
		}
	}
	return f.Violations
}
