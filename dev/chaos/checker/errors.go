package checker

import (
	"cmp"
	"slices"
)

// checkErrors finds calls that blamed a healthy Redis. That is true only of a call
// whose time was too short for any reply.
func checkErrors(h *History) []Violation {
	f := &Findings{Checker: "errors"}
	for _, o := range h.Ops {
		if o.Unavailable && !h.hurried(o) && h.healthyBetween(o.Called, o.Refused) && !h.wasReset(o) {
			f.Add(o.Key, "%s (%s) returned ErrUnavailable after %v without a fault",
				o, o.Kind, o.Refused.Since(o.Called))
		}
	}
	return f.Violations
}

// wasReset reports whether o is a try during which requests for its lock met broken connections
// to a majority. Such a connection may stay in the pool for any time after the fault.
func (h *History) wasReset(o *Op) bool {
	reset := h.newPerServer()
	for _, q := range h.Requests {
		forLock := q.Script == Acquire && q.Process == o.Process && q.Key == o.Key
		if q.Reset && forLock && o.Called <= q.Replied && q.Replied <= o.Refused {
			reset[q.Server] = q.Replied
		}
	}
	return o.Try && h.atMost(reset) != 0
}

// coldQuorumTrips is the number of round trips before a new process has the votes of a new
// quorum. It reads the epochs, writes them, learns its key prefix and sends the ballot, and
// the servers know neither script.
const coldQuorumTrips = 6

// hurried reports whether o's time was too short for a reply.
func (h *History) hurried(o *Op) bool {
	enough := h.roundTrips(setupTrips)
	if h.Servers > 0 && h.isCold(o) {
		enough = h.roundTrips(coldQuorumTrips)
	}
	if h.isCold(o) { // it learns its database
		enough += h.roundTrips(1)
	}
	// With replicas, it dials to learn its prefix, and again for a pipeline. On a quorum, first
	// calls share one connection to read the epochs, and then all but one dial for their ballots.
	if h.isCold(o) && (h.ReplicaLag > 0 || h.Servers > 0 && h.overlapsAnother(o)) {
		enough += h.DialTime
	}
	return o.Patience > 0 && o.Patience < maxHandOff+h.DialTime+enough
}

// overlapsAnother reports whether o, which failed, has waited beside another call of its process.
func (h *History) overlapsAnother(o *Op) bool {
	return slices.ContainsFunc(h.Ops, func(b *Op) bool {
		return b != o && b.Process == o.Process &&
			b.Called <= o.Refused && o.Called <= cmp.Or(b.Granted, b.Refused, never)
	})
}

// isCold reports whether o was called before a majority had answered a request of its process.
func (h *History) isCold(o *Op) bool {
	answered := h.newPerServer()
	for _, q := range h.Requests {
		if q.Process == o.Process && q.Outcome != Unknown && q.Replied <= o.Called {
			answered[q.Server] = q.Replied
		}
	}
	return h.atMost(answered) == 0
}
