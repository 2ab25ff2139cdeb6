package checker

import (
	"cmp"
	"time"
)

// How long a call may overrun MaxWait. It has to leave the queue, and a
// multi-lock call also releases the locks it holds.
const (
	waitSlack      = 250 * time.Millisecond
	multiWaitSlack = time.Second
)

// A call waits for its withdrawal for four round trips, within these bounds. Only the
// shortest wait is part of the slack above.
const (
	shortestWithdrawal = 100 * time.Millisecond
	longestWithdrawal  = 500 * time.Millisecond
)

// slowWithdrawal returns how much longer than usual o, which returned at end, may have
// waited for its withdrawal.
func (h *History) slowWithdrawal(o *Op, end Instant) time.Duration {
	wait := min(max(h.roundTrips(4), shortestWithdrawal), longestWithdrawal)
	if h.exempt(o.Slot, delaysGrants|HitsMinority, o.Called-h.aftermath(), end) {
		wait = longestWithdrawal
	}
	return wait - shortestWithdrawal
}

// checkMaxWait finds calls that waited longer than MaxWait or timed out early.
func checkMaxWait(h *History) []Violation {
	f := &Findings{Checker: "max wait"}
	for _, o := range h.Ops {
		p := h.Processes[o.Process]
		if !o.Bounded || p.MaxWait == 0 {
			continue
		}
		drift, slack := p.MaxWait/driftDivisor, waitSlack
		if o.Multi {
			slack = multiWaitSlack
		}
		end := cmp.Or(max(o.Granted, o.Refused), p.Ended, never)
		slack += h.slowWithdrawal(o, end)
		took := end.Since(o.Called)
		late := took > p.MaxWait+drift+slack && !h.exempt(o.Slot, StopsProcess, o.Called, end)
		switch {
		case late && end == never:
			f.Add(o.Key, "%s never returned, although MaxWait is %v", o, p.MaxWait)
		case late:
			f.Add(o.Key, "%s took %v, although MaxWait is %v", o, took, p.MaxWait)
		case o.TimedOut && took < p.MaxWait-drift:
			f.Add(o.Key, "%s gave up after %v, although MaxWait is %v", o, took, p.MaxWait)
		}
	}
	return f.Violations
}
