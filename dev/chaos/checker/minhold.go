package checker

import (
	"cmp"
	"slices"
	"time"
)

// A lock with MinHold that is unlocked early stays taken until MinHold after its
// acquisition, as measured by its process's clock.
const (
	// A process's clock drifts by at most 1/driftDivisor.
	driftDivisor = 100

	// minHoldSlack is how much later the lock may become free: the release takes
	// a message, and servers count whole milliseconds.
	minHoldSlack = 3 * time.Millisecond
)

// minHoldEnd returns the time by which o's minimum hold is over, or 0 if it has none.
// A refused reader counts, because it may have been admitted just as its wait ended.
func (h *History) minHoldEnd(o *Op) Instant {
	d := h.Processes[o.Process].MinHold
	if d == 0 || !o.granted() && !o.Read {
		return 0
	}
	return max(o.Granted, o.Refused).Add(d + d/driftDivisor + minHoldSlack)
}

// lastMinHoldEnd returns the latest minHoldEnd among key's ops that had ended by at.
func (h *History) lastMinHoldEnd(key int, at Instant) (until Instant) {
	for _, o := range h.Ops {
		if ended := max(o.Refused, o.UnlockCalled); o.Key == key && ended != 0 && ended <= at {
			until = max(until, h.minHoldEnd(o))
		}
	}
	return until
}

// checkMinHold finds ops that were granted a lock before the previous holder's
// minimum hold was over. It skips lost leases, and locks that servers may have
// lost, even before a local hand-off.
func checkMinHold(h *History) []Violation {
	f := &Findings{Checker: "min hold"}
	for key := range h.Keys {
		grants, released := h.grantsOf(key), h.releasedInTime(key)
		for i, a := range grants {
			d := h.Processes[a.Process].MinHold
			if d == 0 || a.UnlockCalled == 0 || !released[a.ID] {
				continue
			}
			until := h.acquiredAfter(a).Add(d - d/driftDivisor - time.Millisecond)
			for _, b := range grants[i+1:] {
				if b.Granted >= until {
					break
				}
				early := b.Granted >= a.UnlockCalled && !a.shares(b)
				lossAt := min(h.dataLossAt(a), h.dataLossAt(b)) <= b.Granted
				if early && !lossAt && !h.mayLose(key, a.Called, b.Granted) {
					f.Add(key, "%s was granted the lock %v after %s, whose MinHold is %v",
						b, b.Granted.Since(a.Granted), a, d)
				}
			}
		}
	}
	return f.Violations
}

// acquiredAfter returns the earliest time from which o's process may count
// MinHold, or 0 if that is unknown because the process was paused.
func (h *History) acquiredAfter(o *Op) (at Instant) {
	switch {
	case h.exempt(o.Slot, StopsProcess, o.Called, o.Granted): // its clock may have stopped
		return 0
	case h.zeroLatency(): // it returns at the instant of its last grant
		return o.Granted
	}
	at, won := o.Called, h.wonBy(o)
	if won == never && h.Servers > 0 { // granted by notifications, maybe before the last request
		return at
	}
	for _, q := range h.Requests {
		if q.ID == o.ID && q.Script == Acquire && !q.Repair && q.Sent <= min(o.Granted, won) {
			at = max(at, q.Sent)
		}
	}
	return at
}

// wonBy returns when a majority of the servers had granted o the lock, or never.
// After that, its process repairs the remaining servers.
func (h *History) wonBy(o *Op) Instant {
	first := h.newPerServer()
	for _, q := range h.Requests {
		if q.ID == o.ID && q.Script == Acquire && q.Outcome == Yes && first[q.Server] == 0 {
			first[q.Server] = q.Replied
		}
	}
	return cmp.Or(h.atMost(first), never)
}

// releasedInTime returns the IDs that released key on a majority well before their
// leases expired, and under which no op lost the lock.
func (h *History) releasedInTime(key int) map[string]bool {
	released := make(map[string]bool)
	replied := make(map[string]perServer)
	for _, q := range h.Requests {
		inTime := q.Sent < h.aliveUntil[q.ID].Add(-h.TTL/10)
		if q.Key == key && q.Script == Release && q.Outcome == Yes && inTime {
			if replied[q.ID] == nil {
				replied[q.ID] = h.newPerServer()
			}
			replied[q.ID][q.Server] = q.Replied
			released[q.ID] = h.atMost(replied[q.ID]) != 0
		}
	}
	for _, o := range h.Ops {
		unlocked := o.Released || o.Multi && o.Unlocked != 0
		if o.Key == key && (o.Lost != 0 || o.Taken || !unlocked) {
			delete(released, o.ID)
		}
	}
	return released
}

// mayLose reports whether servers may have lost the lock of a key between a and b.
func (h *History) mayLose(key int, a, b Instant) bool {
	return slices.ContainsFunc(h.Faults, func(f *Fault) bool {
		return f.Effects&MayLoseData != 0 && f.losesKey(key) && f.overlaps(a, b)
	})
}
