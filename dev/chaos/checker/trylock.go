package checker

import "time"

// cleanupTime is how long a failed call may still hold the lock while it releases
// a grant in the background.
const cleanupTime = 200 * time.Millisecond

// checkTryLocks finds non-queuing calls that were refused although nobody held or
// wanted the lock during the call. They must also get an idle retained lock, and
// a permit if fewer calls held or wanted one than the limit.
func checkTryLocks(h *History) []Violation {
	f := &Findings{Checker: "try lock"}
	for _, o := range h.Ops {
		refusedTry := o.Try && !o.Multi && !o.GaveUp && o.Refused != 0
		if !refusedTry || !h.notifiedBetween(o.Called, o.Refused) {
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
