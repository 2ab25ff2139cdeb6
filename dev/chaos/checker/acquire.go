package checker

import "time"

// checkOwnIDs finds a Lock whose ID could free another holder. Only the last holder
// of a lease that was handed off may show the ID that Redis has.
func checkOwnIDs(h *History) []Violation {
	f := &Findings{Checker: "own ID"}
	for key := range h.Keys {
		shown := make(map[string]*Op) // by OwnID
		for _, o := range h.Ops {
			if o.Key != key || o.OwnID == "" {
				continue
			}
			if a := shown[o.OwnID]; a != nil {
				f.Add(key, "%s has the ID of %s", o, a)
			}
			shown[o.OwnID] = o
		}
		for _, b := range h.grantsOf(key) {
			if a := shown[b.ID]; a != nil && a.Token < b.Token {
				f.Add(key, "the ID of %s would free the later %s", a, b)
			}
		}
	}
	return f.Violations
}

// turnTime is how long after a grant Acquire may hand the lock off locally.
const turnTime = 10 * time.Millisecond

// checkTurns finds calls of Acquire that got another's lease although they had to go to
// Redis: a reader, a permit, a lock that expires or has a MinHold, or any after turnTime.
func checkTurns(h *History) []Violation {
	f := &Findings{Checker: "turn"}
	for key := range h.Keys {
		first := make(map[string]*Op) // by ID
		for _, o := range h.grantsOf(key) {
			a := first[o.ID]
			switch {
			case !o.Single || o.OwnID == "": // its ID is a guess until it has unlocked
			case a == nil:
				first[o.ID] = o
			case o.mode() > 0 || o.Expires || h.Processes[o.Process].MinHold > 0:
				f.Add(key, "%s has the lease of %s", o, a)
			case o.Granted.Since(a.Granted) > turnTime:
				f.Add(key, "%s was handed the lease of %s after %v",
					o, a, o.Granted.Since(a.Granted))
			}
		}
	}
	return f.Violations
}
