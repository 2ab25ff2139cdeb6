package judge

import (
	"slices"
	"time"
)

// firstWait is how many round trips a new client makes before it hears of grants,
// and has asked for earlier grants: to connect, to greet, to subscribe, and to ask.
const firstWait = 4

// punctualHandOff is longer than any hand-off takes, and than any lock is idle
// while an op waits, if nothing is wrong and nothing takes time but messages.
const punctualHandOff = 10 * time.Millisecond

// silence is longer than it takes a process to find that its subscription has
// fallen silent, and to subscribe again: it hears nothing for 10 s, waits 3 s
// for a probe, and pauses for up to 4 s.
const silence = 20 * time.Second

// wellBetween reports whether nothing was wrong from a to b, and is not felt any more.
func (h *History) wellBetween(a, b Instant) bool {
	return !h.excusedAnywhere(anyTrouble|LosesMessages|HitsMinority, a-h.aftermath(), b)
}

// notifiedBetween is wellBetween, and also requires that all subscriptions have recovered.
func (h *History) notifiedBetween(a, b Instant) bool {
	return h.wellBetween(a, b) && !h.excusedAnywhere(delaysGrants|LosesMessages, a.Add(-silence), b)
}

// judgeHandOffs finds waiters that were not notified of their grants.
func judgeHandOffs(h *History) []Violation {
	f := &Findings{Judge: "hand-off"}
	limit := punctualHandOff + h.roundTrips(firstWait)
	for key := range h.Keys {
		for _, took := range h.handOffs(key) {
			if took > limit {
				f.Add(key, "a hand-off took %v, longer than %v", took, limit)
			}
		}
	}
	return f.Violations
}

// handOffs returns how long the hand-offs of a key took: from the answer to the
// release of a writer to the return of the next op, which had queued before. It
// leaves out hand-offs near a fault, locks that stay taken for MinHold, and keys with loose
// permits: of these no ID is known, so nor is their place among the arrivals.
func (h *History) handOffs(key int) (took []time.Duration) {
	if slices.ContainsFunc(h.Ops, func(o *Op) bool { return o.Key == key && o.Loose }) {
		return nil
	}
	released := h.releases(key)
	as := h.arrivals(key)
	for i, b := range as {
		if i == 0 || b.refused == 0 || as[i-1].op.sharing() > 0 || b.op.Try || b.op.Many {
			continue
		}
		q := released[as[i-1].op.ID]
		handedOff := q.sent != 0 && q.sent >= b.refused && q.replied <= b.op.Granted &&
			!h.heldInPart(key, q.sent, b.op.Granted) && h.lingersUntil(key, b.op.Granted) < q.sent
		if handedOff && h.notifiedBetween(q.sent, b.op.Granted) {
			took = append(took, b.op.Granted.Since(q.replied))
		}
	}
	return took
}

// A release is the release of a lease, once a majority of the servers have answered it.
type release struct{ sent, replied Instant }

// releases returns the releases of a key, by ID.
func (h *History) releases(key int) map[string]release {
	sent, replied := make(map[string]perServer), make(map[string]perServer)
	for _, q := range h.Requests {
		if q.Key != key || q.Script != Release || q.Answer != Yes {
			continue
		}
		if sent[q.ID] == nil {
			sent[q.ID], replied[q.ID] = h.newPerServer(), h.newPerServer()
		}
		sent[q.ID][q.Server], replied[q.ID][q.Server] = q.Sent, q.Replied
	}
	released := make(map[string]release)
	for id := range sent {
		released[id] = release{h.atMost(sent[id]), h.atMost(replied[id])}
	}
	return released
}
