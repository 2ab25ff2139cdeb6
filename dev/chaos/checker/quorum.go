package checker

import (
	"cmp"
	"slices"
	"time"
)

// In a quorum, an ID holds a lock while a majority of the servers say so.
// Checkers evaluate each server separately and then count. A single server is a
// majority of one.
//
// A fault that hits a minority does not exempt an overlap, a bad token, a lost
// lease, or a lock that stays free for more than half a TTL. It does exempt the
// millisecond bounds (see healthyBetween) and, if the server loses its waiters or
// their deadlines, the order of waiters (see checkOrder). For the one lost lease
// that it can cause, see lostItsMajority.

// majority returns the number of servers needed to grant a lock.
func (h *History) majority() int { return h.Servers/2 + 1 }

// perServer holds an instant for each server, or 0 where there is none.
type perServer []Instant

func (h *History) newPerServer() perServer { return make(perServer, max(1, h.Servers)) }

// known returns the nonzero instants, sorted.
func (p perServer) known() []Instant {
	known := slices.DeleteFunc(slices.Clone(p), func(at Instant) bool { return at == 0 })
	slices.Sort(known)
	return known
}

// atLeast returns the latest instant that a majority of the servers reach, or 0.
func (h *History) atLeast(p perServer) Instant {
	known, n := p.known(), h.majority()
	if len(known) < n {
		return 0
	}
	return known[len(known)-n]
}

// atMost returns the earliest instant by which a majority of the servers are done, or 0.
func (h *History) atMost(p perServer) Instant {
	known, n := p.known(), h.majority()
	if len(known) < n {
		return 0
	}
	return known[n-1]
}

// byServer groups requests by server.
func (h *History) byServer(requests []*Request) [][]*Request {
	servers := make([][]*Request, max(1, h.Servers))
	for _, q := range requests {
		servers[q.Server] = append(servers[q.Server], q)
	}
	return servers
}

// mayBeGranted reports whether a server that refuses acquisition q may grant it later
// by notification. Outside a quorum, that can happen even if q does not queue.
func (h *History) mayBeGranted(q *Request) bool { return h.Servers == 0 || q.Queues }

// keepsAlive reports whether q keeps a lease alive on its server.
func (h *History) keepsAlive(q *Request) bool {
	switch q.Script {
	case Acquire:
		return q.Outcome == Yes || q.Outcome == No && h.mayBeGranted(q)
	case Renew:
		return q.Outcome == Yes
	}
	return false
}

// findLeases sets h.lastAlive and h.aliveUntil. It ignores renewals sent after the
// process knew that the lease was taken, which a server with stale data may accept.
func (h *History) findLeases() {
	taken := make(map[string]Instant) // by ID: when the process found out
	for _, o := range h.Ops {
		if o.Taken {
			taken[o.ID] = min(cmp.Or(taken[o.ID], never), cmp.Or(o.Lost, o.Unlocked))
		}
	}
	starts := h.roundStarts()
	last, until := make(map[string]perServer), make(map[string]perServer)
	for _, q := range h.Requests {
		if !h.keepsAlive(q) || q.Sent > cmp.Or(taken[q.ID], never) {
			continue
		}
		if last[q.ID] == nil {
			last[q.ID], until[q.ID] = h.newPerServer(), h.newPerServer()
		}
		// A hand-off may follow a refusal, but the history does not show it. So for the earliest
		// expiry a refusal counts from the start of its round, as a lease from hand-offs does.
		leaseStart := q.Sent
		if q.Outcome == No && q.Round > 0 {
			leaseStart = starts[q.ID][q.Round-1]
		}
		l, u := last[q.ID], until[q.ID]
		l[q.Server] = max(l[q.Server], q.Sent)
		u[q.Server] = max(u[q.Server], leaseStart.Add(h.ttlOf(q)))
	}
	h.lastAlive, h.aliveUntil = make(map[string]Instant), make(map[string]Instant)
	for id := range last {
		h.lastAlive[id], h.aliveUntil[id] = h.atLeast(last[id]), h.atLeast(until[id])
	}
}

// mayLapseAt returns the earliest time at which o's lease may have expired for a while, or never.
// A renewal that was in flight then does not disprove it, even if it has succeeded: a late or
// repeated acquisition may have given the key to the same ID again.
func (h *History) mayLapseAt(o *Op) Instant {
	until, doubted := h.newPerServer(), false
	for _, q := range h.Requests { // in send order
		switch {
		case q.ID != o.ID || !h.keepsAlive(q):
		case q.Script == Renew && q.Sent < until[q.Server] && until[q.Server] < q.Replied:
			doubted = true
		default:
			until[q.Server] = max(until[q.Server], q.Sent.Add(h.ttlOf(q)))
		}
	}
	if !doubted {
		return never
	}
	return h.atLeast(until).Add(-time.Millisecond)
}

// roundStarts returns, by ID, the time by which each of its rounds on a quorum had started:
// when the first request of that round or of a later one was sent. Round 1 is at index 0.
func (h *History) roundStarts() map[string][]Instant {
	starts := make(map[string][]Instant)
	for _, q := range h.Requests {
		for int64(len(starts[q.ID])) < q.Round {
			starts[q.ID] = append(starts[q.ID], q.Sent)
		}
	}
	return starts
}

// A Shortfall records that a quorum server lacked a lease that a process held.
type Shortfall struct {
	ID          string // lease ID
	Key, Server int
	At          Instant
}

// A MissedHandOff records that a quorum server handed a lock off to a waiter, and that the
// network discarded the notification.
type MissedHandOff struct {
	ID     string // the waiter's
	Server int
	At     Instant
}

// A LostVote records that a server lost its data while it had a lease, or a vote for one.
type LostVote struct {
	ID     string
	At     Instant
	Others map[int]Instant // the other servers that had it then, and when it was to expire there
}

// lostItsMajority reports whether o found its lease gone because it was on a bare majority,
// of which one server lost its data: see the limits in docs/guarantees.md. That
// excuses the end of the lease, but no second holder before o knew of it.
func (h *History) lostItsMajority(o *Op) bool {
	return o.Taken && slices.ContainsFunc(h.LostVotes, func(loss LostVote) bool {
		if loss.ID != o.ID || loss.At > cmp.Or(o.Lost, o.Unlocked) || h.renewedAfter(o, loss.At) {
			return false
		}
		left := 0
		for server := range loss.Others {
			if !h.missedLastRenewal(o, loss, server) {
				left++
			}
		}
		return left < h.majority()
	})
}

// missedLastRenewal reports whether a server that had o's lease at the time of the loss was not
// among those that last renewed it. Either it had refused and was repaired afterwards, or it
// refused before o ended because a renewal that was sent in time had not reached it.
func (h *History) missedLastRenewal(o *Op, loss LostVote, server int) bool {
	expires, sentInTime := loss.Others[server], false
	for _, q := range h.Requests { // in send order
		switch {
		case q.ID != o.ID || q.Server != server || q.Script != Renew:
		case q.Outcome == Yes:
			expires, sentInTime = max(expires, q.Sent.Add(h.ttlOf(q))), false
		case q.Outcome == No && q.Sent <= loss.At && !h.renewedAfter(o, q.Sent):
			return true
		default:
			sentInTime = sentInTime || q.Sent < expires
			expired := q.Outcome == No && q.Replied >= expires
			if sentInTime && expired && q.Replied <= cmp.Or(o.Lost, o.Unlocked) {
				return true
			}
		}
	}
	return false
}

// renewedAfter reports whether o's last deadline is from a request sent after the given instant.
func (h *History) renewedAfter(o *Op, at Instant) bool {
	return !slices.ContainsFunc(h.Requests, func(q *Request) bool {
		return q.ID == o.ID && q.Sent <= at && q.Sent.Add(h.ttlOf(q)) >= o.Checked.Deadline
	})
}

// A new lease may be missing on a minority of the servers, which voted for
// another waiter or still have the previous lease. That waiter returns its vote
// after 10 ms and 3 round trips. The holder then learns of it and repairs the
// server, which may first have to reply to an earlier request. All this counts
// from when the server was vacated.
const (
	bareSlack = 25 * time.Millisecond
	bareTrips = 8
)

// checkBareMajority finds leases that stayed on a bare majority too long without a fault.
// Such a lease is lost if one server fails. Only the simulation records shortfalls.
func checkBareMajority(h *History) []Violation {
	f := &Findings{Checker: "bare majority"}
	limit, found := bareSlack+h.roundTrips(bareTrips), make(map[string]bool)
	for _, s := range h.Shortfalls {
		granted := h.firstGranted[s.ID]
		late := s.At.Since(granted) > limit &&
			s.At.Since(max(h.vacated(s), h.extended(s), h.discovered(s))) > limit
		if late && !found[s.ID] && h.healthyBetween(granted, s.At) {
			found[s.ID] = true
			f.Add(s.Key, "server %d did not have the lease %s, %v after its grant",
				s.Server, s.ID, s.At.Since(granted))
		}
	}
	return f.Violations
}

// discovered returns when a waiter that missed a hand-off by the server of s could learn of it,
// or 0. It cannot return that vote before its next request, due within a third of a TTL.
func (h *History) discovered(s Shortfall) (at Instant) {
	for _, m := range h.MissedHandOffs {
		if m.Server != s.Server || m.At > s.At || m.ID == s.ID {
			continue
		}
		var due Instant
		for _, q := range h.Requests { // in send order
			switch {
			case q.ID != m.ID || q.Key != s.Key || q.Server != m.Server:
			case q.Sent <= m.At:
				due = m.At.Add(h.ttlOf(q) / 3)
			default:
				due = min(due, q.Sent)
			}
		}
		at = max(at, due)
	}
	return at
}

// extended returns when the renewal was sent without which s's lease would have expired by then,
// or 0. If a holder extends its lease at the last moment, the key may expire on a distant server
// first, which then needs a repair as after a grant.
func (h *History) extended(s Shortfall) Instant {
	until := h.newPerServer()
	for _, q := range h.Requests { // in send order
		if q.ID != s.ID || q.Sent > s.At || !h.keepsAlive(q) {
			continue
		}
		until[q.Server] = max(until[q.Server], q.Sent.Add(h.ttlOf(q)))
		if h.atLeast(until) > s.At {
			if q.Script == Renew {
				return q.Sent
			}
			break
		}
	}
	return 0
}

// vacated returns when the server of s was sent the release of an earlier lease, before which
// it cannot vote for another waiter. The release must have begun before the grant of s's lease.
// The result is no earlier than that grant, and at most coldQuorumTrips round trips later.
func (h *History) vacated(s Shortfall) Instant {
	granted := h.firstGranted[s.ID]
	at, latest := granted, granted.Add(h.roundTrips(coldQuorumTrips))
	earlier := make(map[string]bool) // by ID
	for _, q := range h.Requests {   // in send order
		switch {
		case q.Key != s.Key || q.Script != Release || q.Sent > s.At:
		case q.Sent <= granted:
			earlier[q.ID] = true
		case earlier[q.ID] && q.Server == s.Server && q.Outcome == Yes:
			at = min(q.Sent, latest)
		}
	}
	return at
}

// positionSlack is how long after one process queued another must call for their
// order to be defined.
//
// A quorum orders waiters by the positions that clients propose: the time that a
// majority of the servers had reached, as far as the client knows. The client
// learns that time from replies up to a round trip old, so a position may be a
// round trip too early, but never too late. It dates from the call, not the
// request, because the client may first have to read the servers' epochs.
const positionSlack = 3 * time.Millisecond

// positionSlack returns the slack for this history, including its latency.
func (h *History) positionSlack() time.Duration {
	if h.Servers == 0 {
		return 0
	}
	return positionSlack + h.roundTrips(1)
}

// positionedAt returns the earliest instant at which a may have gotten its
// position: when it sent its request or, in a quorum, when it called.
func (h *History) positionedAt(a *arrival) Instant {
	if h.Servers == 0 {
		return a.sent
	}
	return min(a.sent, a.op.Called)
}

// knowsTime reports whether o's process knows the quorum servers' time at the
// given instant. Any delayed reply may have skewed its estimate, with no request
// since then to correct it.
func (h *History) knowsTime(o *Op, at Instant) bool {
	return h.Servers == 0 || !h.exempt(o.Slot, anyFault, h.Processes[o.Process].Started, at)
}
