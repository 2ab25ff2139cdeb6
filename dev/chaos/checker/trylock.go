package checker

import "time"

// cleanupTime is how long a failed call may still hold the lock while it releases
// a grant in the background.
const cleanupTime = 200 * time.Millisecond

// checkTryLocks finds tries that were refused because of something that Redis should no longer
// have had: an idle retained lock, or the lease, permit or place of a call that has ended. The
// model accepts these refusals. They are avoidable only without faults.
func checkTryLocks(h *History) []Violation {
	f := &Findings{Checker: "try lock"}
	for _, o := range h.Ops {
		if !o.refusedAsBusy() || !h.notifiedBetween(o.Called, o.Refused) {
			continue
		}
		others := 0
		for _, b := range h.Ops {
			until := max(h.wantedUntil(b), h.minHoldEnd(b))
			if b != o && b.Key == o.Key && b.Called <= o.Refused && until >= o.Called {
				others++
			}
		}
		if others < max(1, h.onlyPermits(o.Key)) {
			f.Add(o.Key, "%s was refused the lock, which nobody held or wanted", o)
		}
	}
	return f.Violations
}

// wantedUntil returns the time until which o may have held the lock or blocked others.
func (h *History) wantedUntil(o *Op) Instant {
	ended := h.Processes[o.Process].Ended
	switch {
	case o.refusedAsBusy() && h.Servers == 0: // on a quorum, it may have votes
		return 0
	case o.Refused != 0:
		return o.Refused.Add(cleanupTime)
	case o.Unlocked != 0 && o.Released:
		return o.Unlocked
	case o.Unlocked != 0: // the lease may last until it expires
		return max(o.Unlocked, h.expiry(o)).Add(h.TTL)
	case o.Dropped:
		return h.droppedUntil(o).Add(cleanupTime)
	case ended != 0:
		return max(ended, h.expiry(o)).Add(h.TTL)
	}
	return never
}
