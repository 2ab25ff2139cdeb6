package judge

import (
	"cmp"
	"slices"
)

// judgeOverlap finds two ops that believed to hold at the same time. If servers
// lost the lease of one of them, the overlap is excused and counted: the holder
// cannot know before its next renewal.
//
// Permits may overlap, up to their limits.
func judgeOverlap(h *History) (found []Violation, excused int) {
	f := &Findings{Judge: "overlap"}
	first := func(o *Op) Instant { return o.Checks[0].At }
	for key := range h.Keys {
		ops := slices.DeleteFunc(h.grantsOf(key), func(o *Op) bool { return len(o.Checks) == 0 })
		slices.SortStableFunc(ops, func(a, b *Op) int { return cmp.Compare(first(a), first(b)) })
		var open []*Op // the operations that still hold when b begins
		for _, b := range ops {
			open = slices.DeleteFunc(open, func(a *Op) bool { return a.Checked.At <= first(b) })
			if h.tooMany(open, b) {
				f.Add(key, "%s was held beside %d others", b, len(open))
			}
			for _, a := range open {
				switch {
				case a.shares(b):
				case min(h.forgottenAt(a), h.forgottenAt(b)) <= first(b):
					excused++
				default:
					both := min(a.Checked.At, b.Checked.At).Since(first(b))
					f.Add(key, "%s and %s both believed to hold for %v", a, b, both)
				}
			}
			open = append(open, b)
		}
	}
	return f.Violations, excused
}

// tooMany reports whether b is a permit, and one too many beside those of open: more are held than
// any limit allows, or the permits granted before b reach the limit of b. A permit that
// servers may have lost does not count.
func (h *History) tooMany(open []*Op, b *Op) bool {
	if b.Limit == 0 || h.forgottenAt(b) <= b.Checks[0].At {
		return false
	}
	held, earlier, limit := 1, 0, b.Limit
	for _, a := range open {
		if a.Limit == 0 || h.forgottenAt(a) <= b.Checks[0].At {
			continue
		}
		held, limit = held+1, max(limit, a.Limit)
		if a.Token < b.Token {
			earlier++
		}
	}
	return held > limit || earlier >= b.Limit && h.grantedOnce(b)
}

// judgeLocalLimit finds a Semaphore that had more goroutines inside than its limit. A goroutine
// counts until it releases, even if its lease is lost, so no fault is an exemption.
func judgeLocalLimit(h *History) []Violation {
	f := &Findings{Judge: "local limit"}
	for key := range h.Keys {
		inside := make(map[int][]*Op) // by process
		for _, b := range h.grantsOf(key) {
			if b.LocalLimit == 0 {
				continue
			}
			others := slices.DeleteFunc(inside[b.Process], func(a *Op) bool {
				return cmp.Or(a.UnlockCalled, never) <= b.Granted
			})
			if len(others) >= b.LocalLimit {
				f.Add(key, "%s entered a Semaphore of %d beside %d others", b, b.LocalLimit, len(others))
			}
			inside[b.Process] = append(others, b)
		}
	}
	return f.Violations
}

// grantedOnce reports whether the token of o tells when Redis granted it the lock. An ID that asks
// again after its grant gets a new token.
func (h *History) grantedOnce(o *Op) bool {
	asked := false
	for _, q := range h.Requests {
		if q.ID != o.ID || q.Script != Acquire {
			continue
		}
		if q.Answer == Unknown || q.Answer == Yes && asked {
			return false
		}
		asked = true
	}
	return asked
}

// judgeBelief finds holders that believed in a lease beyond its deadline. It
// also finds deadlines that are too late: more than the ttl after the last
// request that can have kept the lease alive, on a majority of the servers.
func judgeBelief(h *History) []Violation {
	f := &Findings{Judge: "belief"}
	requests := make(map[string][]*Request) // by ID
	for _, q := range h.Requests {
		if q.Script == Acquire && h.mayBeGranted(q) || q.Answer == Yes && q.Script != Release {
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
				f.Add(o.Key, "%s had a deadline %v after its lease may have run out", o, late)
				break
			}
		}
	}
	return f.Violations
}

// endBefore returns the earliest end of a lease that a deadline read at an
// instant can stand for: that of the request that asked for the latest end, on a
// majority of the servers. A renewal counts once it is answered, and so does a vote for an ID
// that does not queue. The result is 0 if there are too few requests.
func (h *History) endBefore(at Instant, requests []*Request) (end Instant) {
	ends := h.newPerServer()
	for _, q := range requests {
		asked := q.Script == Acquire && h.mayBeGranted(q)
		if q.Sent <= at && (asked || q.Replied <= at) {
			ends[q.Server] = max(ends[q.Server], q.Sent.Add(h.ttlOf(q)))
		}
	}
	return h.atLeast(ends)
}

// judgeTokens finds acquisitions whose token is not above the token of each
// acquisition that had returned before they were asked for. A reader that joins
// its process's lease acquires nothing. Two servers that are masters at one time
// may both grant one token. Ops that may hold at once have no order, but each permit has a
// token of its own.
func judgeTokens(h *History) []Violation {
	f := &Findings{Judge: "tokens"}
	for key := range h.Keys {
		returned := h.grantsOf(key)
		calls := slices.DeleteFunc(slices.Clone(returned), h.joined)
		slices.SortStableFunc(calls, func(a, b *Op) int {
			return cmp.Compare(a.Called, b.Called)
		})
		writers := make(map[int64]*Op) // by token; also permits
		var tops [sharings]*Op         // of the operations that had returned
		for _, b := range calls {
			if a := writers[b.Token]; a != nil && !b.Read {
				h.judgeTwins(f, a, b)
			} else if !b.Read {
				writers[b.Token] = b
			}
			for len(returned) > 0 && returned[0].Granted < b.Called {
				a := returned[0]
				returned = returned[1:]
				if h.splitOff(a) {
					continue
				}
				if top := &tops[a.sharing()]; *top == nil || a.Token > (*top).Token {
					*top = a
				}
			}
			for _, below := range tops {
				if below != nil && !b.shares(below) && b.Token <= below.Token && !h.late(b) && !h.splitOff(b) {
					f.Add(key, "%s came after %s", b, below)
				}
			}
		}
	}
	return f.Violations
}

// sharings is the number of ways to hold: alone, beside readers, beside permits.
const sharings = 3

// sharing returns the way in which o holds.
func (o *Op) sharing() int {
	switch {
	case o.Read:
		return 1
	case o.Limit > 0:
		return 2
	}
	return 0
}

// judgeTwins adds two writers that have one token, unless masters at one time granted it.
func (h *History) judgeTwins(f *Findings, a, b *Op) {
	if !h.splitOff(a) && !h.splitOff(b) {
		f.Add(b.Key, "%s has the token of %s; granted at %v and %v, perhaps forgotten at %v and %v",
			b, a, b.Granted, a.Granted, h.forgottenAt(b), h.forgottenAt(a))
	}
}

// judgeEarly finds leases that were taken away before they could expire,
// although no server lost them, or no majority of a quorum's servers.
func judgeEarly(h *History) []Violation {
	f := &Findings{Judge: "early end"}
	for _, o := range h.Ops {
		if !o.granted() || !o.Taken || o.Loose {
			continue
		}
		told := cmp.Or(o.Lost, o.Unlocked)
		forgotten := h.forgottenAt(o) <= told || h.excusedAnywhere(ForgetsVotes, o.Called, told)
		if told < h.expiry(o) && !forgotten {
			f.Add(o.Key, "%s was told that the lock is not its own, %v before its lease could run out",
				o, h.expiry(o).Since(told))
		}
	}
	return f.Violations
}

// judgeRevived finds leases that were renewed after servers had surely lost
// them.
func judgeRevived(h *History) []Violation {
	f := &Findings{Judge: "revived"}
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

// judgeLost finds leases that ran out although nothing was wrong with their
// processes, the network or the servers.
func judgeLost(h *History) []Violation {
	f := &Findings{Judge: "lost"}
	for _, o := range h.Ops {
		ranOut := o.Lost != 0 && !o.Taken && !o.Limited
		if ranOut && !h.excused(o.Slot, anyTrouble, h.lastAlive[o.ID]-h.aftermath(), o.Lost) {
			f.Add(o.Key, "%s was lost, though nothing was wrong", o)
		}
	}
	return f.Violations
}
