package judge

import "time"

// lastJoin is how long after a writer has queued another process may still let
// readers in beside those that it has. It may do so for 10 ms after Redis has
// said that nobody waits. Then it asks Redis again, unless Redis tells it of
// writers.
const lastJoin = 15 * time.Millisecond

// judgeJoins finds readers that their process let in beside others, although a
// writer of another process had waited since before they came. judgeOrder finds
// readers for which their process asked Redis.
func judgeJoins(h *History) []Violation {
	f := &Findings{Judge: "joins"}
	if !h.punctual() { // a process may hear of the writer late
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
				passed := r.Called > w.refused.Add(lastJoin) && r.Granted < w.op.Granted
				if joined && passed && h.notifiedBetween(w.refused, r.Granted) {
					f.Add(key, "%s was let in although %s had waited for %v when it came",
						r, w.op, r.Called.Since(w.refused))
				}
			}
		}
	}
	return f.Violations
}
