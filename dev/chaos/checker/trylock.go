package checker

import "time"

// cleanupTime is how long a failed call may still hold the lock while it releases
// a grant in the background.
const cleanupTime = 200 * time.Millisecond

// batchDelay is how long a request may wait for others before it is sent.
const batchDelay = 10 * time.Millisecond

// checkTryLocks finds tries that were refused because of something that Redis should no longer
// have had: an idle retained lock, or the lease, permit or place of a call that has ended. The
// model accepts these refusals. They are avoidable only without faults.
func checkTryLocks(h *History) []Violation {
	f := &Findings{Checker: "try lock"}
	for _, o := range h.Ops {
		if !o.refusedAsBusy() || !h.notifiedBetween(o.Called, o.Refused) {
			continue
		}
		free := max(1, h.onlyPermits(o.Key))
		var earlier []*Op
		for _, b := range h.Ops {
			switch {
			case b == o || b.Key != o.Key || b.Called > o.Refused:
			case max(h.wantedUntil(b), h.minHoldEnd(b)) >= o.Called:
				free--
			case b.Released && b.Process != o.Process && !(b.Read && o.Read):
				earlier = append(earlier, b)
			}
		}
		if free > 0 && !h.isBlockedByLag(o, earlier, free) {
			f.Add(o.Key, "%s was refused the lock, which nobody held or wanted", o)
		}
	}
	return f.Violations
}

// isBlockedByLag reports whether earlier holders have left the try o no majority of a quorum,
// because Unlock waits only for a majority. room is how many more holders a server can take.
func (h *History) isBlockedByLag(o *Op, earlier []*Op, room int) bool {
	occupied := 0
	for server := range h.Servers {
		ids := make(map[string]bool)
		for _, b := range earlier {
			if h.lagsOn(server, b, o) {
				ids[b.ID] = true
			}
		}
		if len(ids) >= room {
			occupied++
		}
	}
	return h.Servers > 0 && h.Servers-occupied <= h.Servers/2
}

// lagsOn reports whether a server was still catching up with the Unlock of b when the try o began.
// b must have asked it for the lock before that Unlock returned. What was in flight then may only
// be followed, without a pause, by the immediate repeat of a failed ballot, and by releases until
// one is answered.
func (h *History) lagsOn(server int, b, o *Op) bool {
	var asked, failed bool
	until := b.Unlocked
	for _, q := range h.Requests {
		if q.Server != server || q.Key != b.Key || q.ID != b.ID {
			continue
		}
		mayFollow := q.Script == Release || q.Script == Acquire && failed
		if q.Sent <= b.Unlocked || mayFollow && q.Sent <= until.Add(batchDelay) {
			until = max(until, q.Replied)
			asked = asked || q.Script == Acquire
			failed = q.Script == Acquire && q.Outcome == Unknown
			if q.Script == Release && q.Outcome != Unknown && q.Sent >= b.UnlockCalled {
				break
			}
		}
	}
	return asked && until >= o.Called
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
