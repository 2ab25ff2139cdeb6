package checker

import "time"

// joinWindow is how long after a writer queues another process may still let
// readers join its lease. It may do so for 10 ms after Redis reported no waiters.
// After that it checks again, unless Redis notifies it of writers.
const joinWindow = 15 * time.Millisecond

// checkJoins finds readers that joined their process's lease although a writer in
// another process was already waiting. checkOrder covers readers that went to Redis.
func checkJoins(h *History) []Violation {
	f := &Findings{Checker: "joins"}
	if !h.zeroLatency() { // a process may learn of the writer late
		return nil
	}
	for key := range h.Keys {
		grants := h.grantsOf(key)
		for _, w := range h.arrivals(key) {
			if w.op.Read || w.refused == 0 || !w.live {
				continue
			}
			for _, r := range grants {
				joined := r.Read && r.Process != w.op.Process && h.firstGranted[r.ID] < r.Called
				overtook := r.Called > w.refused.Add(joinWindow) && r.Granted < w.op.Granted
				if joined && overtook && h.notifiedBetween(w.refused, r.Granted) {
					f.Add(key, "%s joined a lease although %s had already waited %v",
						r, w.op, r.Called.Since(w.refused))
				}
			}
		}
	}
	return f.Violations
}
