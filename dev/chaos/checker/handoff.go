package checker

import (
	"maps"
	"slices"
	"time"
)

// setupTrips is the number of round trips before a new client receives grant
// notifications and has polled for earlier grants: connect, handshake, subscribe
// and poll.
const setupTrips = 4

// maxHandOff bounds a hand-off, and how long a lock stays free while an op waits,
// when there are no faults and only messages take time.
const maxHandOff = 10 * time.Millisecond

// resubscribeTime bounds how long a process takes to detect a dead subscription
// and resubscribe: 10 s without traffic, 3 s for the probe to time out, and up to
// 4 s of backoff.
const resubscribeTime = 20 * time.Second

// healthyBetween reports whether no fault or its aftermath overlaps a to b.
func (h *History) healthyBetween(a, b Instant) bool {
	return !h.exemptAnywhere(anyFault|LosesMessages|HitsMinority, a-h.aftermath(), b)
}

// notifiedBetween is like healthyBetween, but also requires that all
// subscriptions have recovered.
func (h *History) notifiedBetween(a, b Instant) bool {
	return h.healthyBetween(a, b) &&
		!h.exemptAnywhere(delaysGrants|LosesMessages, a.Add(-resubscribeTime), b)
}

// checkHandOffs finds waiters that were not notified of their grants.
func checkHandOffs(h *History) []Violation {
	f := &Findings{Checker: "hand-off"}
	limit := maxHandOff + h.roundTrips(setupTrips)
	for key := range h.Keys {
		for _, took := range h.handOffs(key) {
			if took > limit {
				f.Add(key, "a hand-off took %v, longer than %v", took, limit)
			}
		}
	}
	return f.Violations
}

// handOffs returns the duration of each hand-off of key, from the reply to a
// writer's release until the next op, already queued, returned. A waiter that gives
// up and passes the lock on divides that time into two hand-offs. It skips
// hand-offs near a fault or delayed by MinHold, and keys with anonymous permits,
// whose order of arrival is unknown because they have no ID.
func (h *History) handOffs(key int) (took []time.Duration) {
	if slices.ContainsFunc(h.Ops, func(o *Op) bool { return o.Key == key && o.Anonymous }) {
		return nil
	}
	released := h.releases(key)
	as := h.arrivals(key)
	for i, b := range as {
		if i == 0 || b.refused == 0 || as[i-1].op.mode() > 0 || b.op.Try || b.op.Multi {
			continue
		}
		q := released[as[i-1].op.ID]
		handedOff := q.sent != 0 && q.sent >= b.refused && q.replied <= b.op.Granted &&
			!h.heldInPart(key, q.sent, b.op.Granted) && h.lastMinHoldEnd(key, b.op.Granted) < q.sent
		if !handedOff || !h.notifiedBetween(q.sent, b.op.Granted) {
			continue
		}
		from := q.replied
		for _, to := range append(h.passedOn(b, q.replied), b.op.Granted) {
			took, from = append(took, to.Since(from)), to
		}
	}
	return took
}

// passedOn returns the times, in order, at which waiters ahead of b that gave up released
// the lock, between from and b's grant. Each such release begins another hand-off.
func (h *History) passedOn(b *arrival, from Instant) []Instant {
	ahead := make(map[string]bool)       // by ID
	released := make(map[string]Instant) // by ID; the last, if several servers had the lock
	for _, q := range h.Requests {       // in send order
		_, used := h.firstGranted[q.ID]
		switch {
		case q.Key != b.op.Key || used:
		case q.Script == Acquire && q.Queues && q.Sent <= b.refused:
			ahead[q.ID] = true
		case q.Script == Release && q.Outcome == Yes && ahead[q.ID] &&
			from < q.Replied && q.Replied < b.op.Granted:
			released[q.ID] = q.Replied
		}
	}
	return slices.Sorted(maps.Values(released))
}

// A release holds the times by which a lease's release was sent to, and confirmed
// by, a majority of the servers.
type release struct{ sent, replied Instant }

// releases returns the releases of a key, by ID.
func (h *History) releases(key int) map[string]release {
	sent, replied := make(map[string]perServer), make(map[string]perServer)
	for _, q := range h.Requests {
		if q.Key != key || q.Script != Release || q.Outcome != Yes {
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
