package checker

import (
	"cmp"
	"slices"
)

// checkOverlap finds two ops that believed they held a lock at the same time. If
// servers lost either lease, the overlap is only counted as exempt, because the
// holder cannot know before its next renewal. Permits may overlap up to their limits.
func checkOverlap(h *History) (found []Violation, exempted int) {
	f := &Findings{Checker: "overlap"}
	first := func(o *Op) Instant { return o.Checks[0].At }
	for key := range h.Keys {
		ops := slices.DeleteFunc(h.grantsOf(key), func(o *Op) bool { return len(o.Checks) == 0 })
		slices.SortStableFunc(ops, func(a, b *Op) int { // a hold and its hand-off may take no time
			return cmp.Or(cmp.Compare(first(a), first(b)), cmp.Compare(a.Token, b.Token))
		})
		var open []*Op // ops still holding when b begins
		for _, b := range ops {
			open = slices.DeleteFunc(open, func(a *Op) bool { return a.Checked.At <= first(b) })
			if h.tooMany(open, b) {
				f.Add(key, "%s was held alongside %d others", b, len(open))
			}
			for _, a := range open {
				switch {
				case a.shares(b):
				case min(h.dataLossAt(a), h.dataLossAt(b)) <= first(b):
					exempted++
				default:
					both := min(a.Checked.At, b.Checked.At).Since(first(b))
					f.Add(key, "%s and %s both believed they held the lock for %v", a, b, both)
				}
			}
			open = append(open, b)
		}
	}
	return f.Violations, exempted
}

// tooMany reports whether b is one permit too many, given the holders in open:
// either more are held than any limit allows, or the permits granted before b
// already reach b's limit. Permits that servers may have lost do not count.
func (h *History) tooMany(open []*Op, b *Op) bool {
	if b.Limit == 0 || h.dataLossAt(b) <= b.Checks[0].At {
		return false
	}
	held, earlier, limit := 1, 0, b.Limit
	for _, a := range open {
		if a.Limit == 0 || h.dataLossAt(a) <= b.Checks[0].At {
			continue
		}
		held, limit = held+1, max(limit, a.Limit)
		if a.Token < b.Token {
			earlier++
		}
	}
	return held > limit || earlier >= b.Limit && h.grantedOnce(b)
}

// checkLocalLimit finds a Semaphore that had more goroutines inside than its limit. A goroutine
// counts until it releases, even if its lease is lost, so no fault is an exemption.
func checkLocalLimit(h *History) []Violation {
	f := &Findings{Checker: "local limit"}
	for key := range h.Keys {
		inside := make(map[int][]*Op) // by process
		for _, b := range h.grantsOf(key) {
			if b.LocalLimit == 0 {
				continue
			}
			others := slices.DeleteFunc(inside[b.Process], func(a *Op) bool {
				return a.insideUntil() <= b.Granted
			})
			if len(others) >= b.LocalLimit {
				f.Add(key, "%s entered a Semaphore of %d alongside %d others",
					b, b.LocalLimit, len(others))
			}
			inside[b.Process] = append(others, b)
		}
	}
	return f.Violations
}

// grantedOnce reports whether o's token reflects when Redis granted it the lock.
// An ID that repeats its request after the grant gets a new token.
func (h *History) grantedOnce(o *Op) bool {
	requested := false
	for _, q := range h.Requests {
		if q.ID != o.ID || q.Script != Acquire {
			continue
		}
		if q.Outcome == Unknown || q.Outcome == Yes && requested {
			return false
		}
		requested = true
	}
	return requested
}

// checkDeadlines finds holders that trusted a lease past its deadline. It also
// finds deadlines more than a TTL after the last request that could have kept the
// lease alive on a majority of the servers.
func checkDeadlines(h *History) []Violation {
	f := &Findings{Checker: "deadline"}
	requests := make(map[string][]*Request) // by ID
	for _, q := range h.Requests {
		if q.Script == Acquire && h.mayBeGranted(q) || q.Outcome == Yes && q.Script != Release {
			requests[q.ID] = append(requests[q.ID], q)
		}
	}
	for _, o := range h.Ops {
		for _, c := range o.Checks {
			if c.At > c.Deadline {
				f.Add(o.Key, "%s was held %v after its deadline", o, c.At.Since(c.Deadline))
				break
			}
			end := h.endBefore(c.Read, requests[o.ID])
			if end == 0 && h.Servers > 0 {
				f.Add(o.Key, "%s was held by less than a majority of the servers", o)
				break
			}
			if late := c.Deadline.Since(end); end != 0 && late > 0 {
				f.Add(o.Key, "%s had a deadline %v after its lease may have expired", o, late)
				break
			}
		}
	}
	return f.Violations
}

// endBefore returns the latest deadline that may be read at the given instant:
// the latest expiry that requests had set on a majority of the servers, or 0 if
// there are too few. Renewals and votes for an ID that does not queue count only
// once their reply has arrived.
func (h *History) endBefore(at Instant, requests []*Request) (end Instant) {
	ends := h.newPerServer()
	for _, q := range requests {
		requested := q.Script == Acquire && h.mayBeGranted(q)
		if q.Sent <= at && (requested || q.Replied <= at) {
			ends[q.Server] = max(ends[q.Server], q.Sent.Add(h.ttlOf(q)))
		}
	}
	return h.atLeast(ends)
}

// checkTokens finds acquisitions whose token does not exceed the token of every
// acquisition that returned before they began. A reader that joins its process's
// lease acquires nothing, and two concurrent masters may grant the same token.
// Ops that may hold at once are unordered, but each permit has its own token.
func checkTokens(h *History) []Violation {
	f := &Findings{Checker: "tokens"}
	for key := range h.Keys {
		returned := h.grantsOf(key)
		calls := slices.DeleteFunc(slices.Clone(returned), h.joined)
		slices.SortStableFunc(calls, func(a, b *Op) int {
			return cmp.Compare(a.Called, b.Called)
		})
		writers := make(map[int64]*Op) // by token; includes permits
		var tops [numModes]*Op         // highest token returned so far, per mode
		for _, b := range calls {
			if a := writers[b.Token]; a != nil && !b.Read {
				h.checkSameToken(f, a, b)
			} else if !b.Read {
				writers[b.Token] = b
			}
			for len(returned) > 0 && returned[0].Granted < b.Called {
				a := returned[0]
				returned = returned[1:]
				if h.splitBrain(a) {
					continue
				}
				if top := &tops[a.mode()]; *top == nil || a.Token > (*top).Token {
					*top = a
				}
			}
			for _, below := range tops {
				if below != nil && !b.shares(below) && b.Token <= below.Token &&
					!h.inheritedLost(b) && !h.splitBrain(b) {
					f.Add(key, "%s has no higher token than the earlier %s", b, below)
				}
			}
		}
	}
	return f.Violations
}

// numModes is the number of lock modes: exclusive, read and permit.
const numModes = 3

// mode returns o's lock mode: 0 for exclusive, 1 for read, 2 for permit.
func (o *Op) mode() int {
	switch {
	case o.Read:
		return 1
	case o.Limit > 0:
		return 2
	}
	return 0
}

// checkSameToken reports two writers with the same token, except after a split brain.
func (h *History) checkSameToken(f *Findings, a, b *Op) {
	if !h.splitBrain(a) && !h.splitBrain(b) {
		f.Add(b.Key, "%s has the token of %s; granted at %v and %v, possibly lost at %v and %v",
			b, a, b.Granted, a.Granted, h.dataLossAt(b), h.dataLossAt(a))
	}
}

// checkEarlyEnd finds leases that were taken away before they could expire,
// although the server (or a majority of the quorum) did not lose them.
func checkEarlyEnd(h *History) []Violation {
	f := &Findings{Checker: "early end"}
	for _, o := range h.Ops {
		if !o.granted() || !o.Taken || o.Anonymous {
			continue
		}
		reported := cmp.Or(o.Lost, o.Unlocked)
		lossAt := h.dataLossAt(o) <= reported || h.lostItsMajority(o) ||
			h.exemptAnywhere(LosesVotes|RepeatsRequests, o.Called, reported)
		if reported < h.expiry(o) && !lossAt {
			f.Add(o.Key, "%s lost the lock %v before its lease could expire",
				o, h.expiry(o).Since(reported))
		}
	}
	return f.Violations
}

// checkRevived finds leases that were renewed after servers had certainly lost them.
func checkRevived(h *History) []Violation {
	f := &Findings{Checker: "revived"}
	for _, fault := range h.Faults {
		if fault.Effects&LosesData == 0 {
			continue
		}
		for _, o := range h.Ops {
			lost := o.granted() && o.Granted < fault.Start && fault.losesKey(o.Key)
			if lost && h.lastAlive[o.ID] > fault.End {
				f.Add(o.Key, "%s was renewed after %s", o, fault.Name)
			}
		}
	}
	return f.Violations
}

// checkLost finds leases that expired although no fault affected their process,
// the network or the servers.
func checkLost(h *History) []Violation {
	f := &Findings{Checker: "lost"}
	for _, o := range h.Ops {
		ranOut := o.Lost != 0 && !o.Taken && !o.Limited
		if ranOut && !h.exempt(o.Slot, anyFault, h.lastAlive[o.ID]-h.aftermath(), o.Lost) {
			f.Add(o.Key, "%s was lost without a fault", o)
		}
	}
	return f.Violations
}
