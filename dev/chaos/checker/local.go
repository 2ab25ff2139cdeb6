package checker

import (
	"cmp"
	"slices"
)

// checkLocalOverlap finds a writer that was inside a Mutex, an RWMutex or an ID of a Keyed
// together with another goroutine. A goroutine is inside from the return of its locking call to
// the start of its unlock, even if its lease is lost, so no fault is an exemption.
func checkLocalOverlap(h *History) []Violation {
	f := &Findings{Checker: "local overlap"}
	for key := range h.Keys {
		inside := make(map[int][]*Op) // by process, which has one lock for each key
		for _, b := range h.grantsOf(key) {
			if !b.sharesLockValue() {
				continue
			}
			others := slices.DeleteFunc(inside[b.Process], func(a *Op) bool {
				return a.insideUntil() <= b.Granted
			})
			for _, a := range others {
				// Of two grants at one instant, b may have been the first, and have left at once.
				if !a.shares(b) && a.Granted < b.insideUntil() {
					f.Add(key, "%s entered its %s before %s had unlocked", b, b.Kind, a)
				}
			}
			inside[b.Process] = append(others, b)
		}
	}
	return f.Violations
}

// sharesLockValue reports whether o uses its process's Mutex, RWMutex or Keyed.
func (o *Op) sharesLockValue() bool { return !o.Single && o.Limit == 0 }

// insideUntil returns when o began to unlock, or never.
func (o *Op) insideUntil() Instant { return cmp.Or(o.UnlockCalled, never) }
