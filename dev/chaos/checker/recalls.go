package checker

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// After a retained lease is recalled, its process does not retain the lock again
// for coolDown, unless the lease was reused at least breakEven times.
const (
	breakEven = 4
	coolDown  = 10 * time.Millisecond
)

// InRedis returns a lease's ID as stored in Redis. It strips the dot and token
// that a local hand-off adds to the ID.
func InRedis(id string) string {
	unique, label, _ := strings.Cut(id, "/")
	unique, _, _ = strings.Cut(unique, ".")
	return unique + "/" + label
}

// retains reports whether the holder of an ID may retain the lock.
func retains(id string) bool {
	unique, _, _ := strings.Cut(id, "/") // the owner's label follows
	return strings.HasSuffix(unique, "r")
}

// maxTooSoon is how often a process may appear to retain a lock again too soon,
// because a lease may be released for another reason at the instant of a recall.
const maxTooSoon = 2

// checkRecalls finds processes that retain a lock again right after a recall.
func checkRecalls(h *History) []Violation {
	f := &Findings{Checker: "recalls"}
	type lock struct{ process, key int }
	last, tooSoon := make(map[lock]Instant), make(map[lock]int)
	uses := h.usesOfLeases()
	if !h.zeroLatency() { // a recall may arrive later than recalled expects
		return nil
	}
	type step struct {
		id     string
		script Script
	}
	taken := make(map[step]bool)   // count only the first; the rest go to other servers
	for _, q := range h.Requests { // in send order
		l, s := lock{q.Process, q.Key}, step{q.ID, q.Script}
		again := taken[s]
		taken[s] = true
		used := uses[q.ID] // 0 if the vote was split and is being returned
		switch {
		case again || !retains(q.ID):
		case q.Script == Release && used > 0 && used <= breakEven && h.recalled(q):
			last[l] = q.Sent
		case q.Script == Acquire && last[l] != 0 &&
			q.Sent < last[l].Add(coolDown-2*time.Millisecond):
			tooSoon[l]++
			delete(last, l)
		}
	}
	for l, n := range tooSoon {
		if n > maxTooSoon {
			f.Add(l.key, "process %d retained the lock %d times right after a recall", l.process, n)
		}
	}
	return f.Violations
}

// usesOfLeases returns how many ops held under each ID.
func (h *History) usesOfLeases() map[string]int {
	uses := make(map[string]int)
	for _, o := range h.Ops {
		if o.granted() {
			uses[o.ID]++
		}
	}
	return uses
}

// recalled reports whether q releases an idle lease because another process has
// just been refused the lock. A request that is still in flight may not have reached Redis.
func (h *History) recalled(q *Request) bool {
	idle := !slices.ContainsFunc(h.Ops, func(o *Op) bool {
		return o.ID == q.ID && o.UnlockCalled != 0 && o.UnlockCalled <= q.Sent &&
			o.Unlocked >= q.Sent
	})
	requested := func(a *Request) bool {
		return a.Process != q.Process && a.Key == q.Key && a.Script == Acquire && a.Outcome == No &&
			a.Sent <= q.Sent && a.Replied.Since(q.Sent).Abs() <= time.Millisecond
	}
	return idle && q.Outcome == Yes && !h.changesMode(q) &&
		slices.ContainsFunc(h.Requests, requested)
}

// changesMode reports whether q releases a lease during a call of its process in the other mode.
// Such a call releases an idle lease itself, with WithRetry at any of its attempts. So q need not
// answer a recall.
func (h *History) changesMode(q *Request) bool {
	holder := slices.IndexFunc(h.Ops, func(o *Op) bool { return o.ID == q.ID })
	return holder >= 0 && slices.ContainsFunc(h.Ops, func(o *Op) bool {
		sameLock := o.Process == q.Process && o.Key == q.Key
		during := o.Called <= q.Sent && q.Sent < cmp.Or(o.Granted, o.Refused, never)
		return sameLock && during && o.Read != h.Ops[holder].Read
	})
}

// disconnectGrace is how long a process may keep retained locks after its
// subscription disconnects.
const disconnectGrace = 100 * time.Millisecond

// checkDisconnects finds idle leases that were not released promptly when their
// process's subscription disconnected.
func checkDisconnects(h *History) []Violation {
	f := &Findings{Checker: "disconnects"}
	for _, b := range h.Disconnects {
		p := h.Processes[b.Process]
		until := b.At.Add(disconnectGrace)
		if p.Ended != 0 && p.Ended <= until ||
			h.exempt(p.Slot, StopsProcess, b.At.Add(-disconnectGrace), until) {
			continue
		}
		if o := h.retainedAt(b, until); o != nil &&
			!h.releasedBetween(o.ID, b.At.Add(-disconnectGrace), until) {
			f.Add(b.Key, "the lease of %s stayed idle after a disconnect at %v", o, b.At)
		}
	}
	return f.Violations
}

// retainedAt returns the op whose lease was retained at disconnect b and not
// reused by until, or nil if there is none.
func (h *History) retainedAt(b Disconnect, until Instant) (last *Op) {
	for _, o := range h.Ops { // in call order
		if o.Process != b.Process || o.Key != b.Key || o.Called > until {
			continue
		}
		switch ended := max(o.Refused, o.Unlocked); {
		case ended == 0 || ended >= b.At: // the lock was in use or awaited
			return nil
		case o.Released:
			last = o
		}
	}
	if last == nil || !retains(last.ID) || h.expiry(last) <= until ||
		h.releasedBetween(last.ID, last.Called, b.At) {
		return nil
	}
	return last
}

// releasedBetween reports whether a release of id was sent from a to b, or a renewal
// that found the lease gone was in flight then.
func (h *History) releasedBetween(id string, a, b Instant) bool {
	return slices.ContainsFunc(h.Requests, func(q *Request) bool {
		released := q.Script == Release && q.Sent >= a
		gone := q.Script == Renew && q.Outcome == No && q.Replied >= a
		return q.ID == id && (released || gone) && q.Sent <= b
	})
}
