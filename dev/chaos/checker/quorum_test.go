package checker

import (
	"slices"
	"testing"
	"time"
)

// votes turns the history into one of a quorum of three, by copying each request
// to every server. An op that queued is granted the lock by a final request.
// Server 2 does not reply to the ops in lack.
func (b *builder) votes(lack ...*Op) {
	b.Servers = 3
	for _, o := range b.Ops {
		requested := slices.DeleteFunc(slices.Clone(b.Requests), func(q *Request) bool {
			return q.ID != o.ID || q.Script != Acquire
		})
		if o.granted() && !slices.ContainsFunc(requested,
			func(q *Request) bool { return q.Outcome == Yes }) {
			b.request(o, Acquire, int(o.Granted.Since(at(1)).Milliseconds()), Yes)
		}
	}
	for _, q := range slices.Clone(b.Requests) {
		for server := 1; server < b.Servers; server++ {
			again := *q
			again.Server = server
			lacks := func(o *Op) bool { return o.ID == q.ID }
			if server == 2 && slices.ContainsFunc(lack, lacks) {
				again.Outcome, again.Queues = Unknown, false
			}
			b.Requests = append(b.Requests, &again)
		}
	}
}

// onServer adds a request of o to one server of a quorum.
func (b *builder) onServer(server int, o *Op, s Script, sent int, a Outcome) {
	b.request(o, s, sent, a).Server = server
}

// asks adds a request of o to one server of a quorum, which queues it if it refuses.
func (b *builder) asks(server int, o *Op, round int64, sent int, a Outcome) {
	q := b.request(o, Acquire, sent, a)
	q.Server = server
	q.Round = round
	q.Queues = true
}

// lacks records that, at when, server 2 lacks a lease granted at 1 ms.
func (b *builder) lacks(when int) {
	o := b.holds(0, 0, 1, 300, 10)
	b.votes(o)
	b.Shortfalls = append(b.Shortfalls, Shortfall{ID: o.ID, Server: 2, At: at(when)})
}

func TestBareMajority(t *testing.T) {
	bare := []string{"bare majority"}
	runCases(t, map[string]testCase{
		"for a moment": {func(h *builder) { h.lacks(26) }, nil},
		"for longer":   {func(h *builder) { h.lacks(27) }, bare},
	})
}

var quorumCases = map[string]testCase{
	"one after another, by a majority": {func(h *builder) {
		o := h.holds(0, 0, 1, 50, 10)
		h.votes(o, h.holds(1, 5, 51, 60, 20))
	}, nil},
	"two holders, because a minority was faulty": {func(h *builder) {
		h.holds(0, 0, 1, 60, 10)
		h.holds(1, 5, 51, 70, 20)
		h.fault(HitsMinority|LosesWaiters, everywhere, AllKeys, 0, 100)
		h.votes()
	}, []string{"model", "overlap"}},
	"a lock that one server granted": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.Servers = 3
	}, []string{"deadline"}},
	"a deadline that a majority renewed": {func(h *builder) {
		o := h.holds(0, 0, 1, 50, 10)
		o.Checks[1].Deadline = at(1001)
		h.votes()
		h.onServer(0, o, Renew, 20, Yes)
		h.onServer(2, o, Renew, 30, Yes)
	}, nil},
	"a deadline that one server renewed": {func(h *builder) {
		o := h.holds(0, 0, 1, 50, 10)
		o.Checks[1].Deadline = at(1001)
		h.votes()
		h.onServer(0, o, Renew, 20, Yes)
	}, []string{"deadline"}},
	"a lease renewed by two servers while another process holds": {func(h *builder) {
		o := h.holds(0, 0, 1, 0, 10)
		h.checksLease(o, 1, 900)
		o.Lost = at(980)
		h.fault(DelaysMessages, 0, AllKeys, 100, 1200)
		h.request(h.holds(1, 5, 1001, 1010, 20), Acquire, 700, No)
		h.votes()
		h.onServer(0, o, Renew, 500, Yes)
		h.onServer(1, o, Renew, 500, Yes)
	}, []string{"model"}},
	"a lease that expired, though a majority was healthy": {func(h *builder) {
		o := h.holds(0, 0, 1, 0, 10)
		h.checksLease(o, 1, 900)
		o.Lost = at(980)
		h.fault(HitsMinority|LosesWaiters, everywhere, AllKeys, 100, 1200)
		h.request(h.holds(1, 5, 1001, 1010, 20), Acquire, 700, No)
		h.votes()
	}, []string{"lost"}},
	"a lock that is idle, though a majority was healthy": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.fault(HitsMinority|LosesWaiters, everywhere, AllKeys, 40, 60)
		h.request(h.holds(1, 5, 600, 610, 20), Acquire, 300, No)
		h.votes()
	}, []string{"idle"}},
	"a lease that is taken away, because a minority lost its data": {func(h *builder) {
		o := h.holds(0, 0, 1, 0, 10)
		h.checksLease(o, 1, 100)
		o.Lost, o.Taken = at(110), true
		h.fault(HitsMinority|LosesWaiters, everywhere, AllKeys, 50, 1200)
		h.request(h.holds(1, 5, 1001, 1010, 20), Acquire, 700, No)
		h.votes()
	}, []string{"early end"}},
	"a grant before the expiry of a lease that a majority lost": {func(h *builder) {
		h.checksLease(h.holds(0, 0, 1, 0, 10), 1, 900)
		h.fault(DelaysMessages|LosesVotes, everywhere, AllKeys, 50, 1200)
		h.request(h.holds(1, 5, 801, 810, 20), Acquire, 700, No)
		h.votes()
	}, []string{"model", "overlap"}},
	"a waiter that is overtaken": {func(h *builder) {
		h.holds(0, 0, 1, 200, 10)
		h.holds(2, 100, 201, 210, 20)
		h.votes(h.holds(1, 5, 211, 220, 30))
	}, []string{"order"}},
}

func TestQuorumHistories(t *testing.T) { runCases(t, quorumCases) }

// A refusal that is sent late does not postpone the earliest expiry of a lease.
func TestLateRefusal(t *testing.T) {
	// In round 2, server 0 is asked at 100 ms, and server 1 at 120 ms. Both give the same answer.
	// At 150 ms, server 2 is sent the request of the given round, and gives the late answer.
	expires := func(answer, late Outcome, round int64, rivalAt int) func(*builder) {
		return func(h *builder) {
			o := h.holds(0, 0, 121, 0, 10)
			h.checksLease(o, 121, 1000)
			o.Lost = at(1090)
			h.fault(DelaysMessages, everywhere, AllKeys, 0, 1200)
			h.holds(1, rivalAt-1, rivalAt, 1300, 20)
			h.votes()
			h.Requests = slices.DeleteFunc(h.Requests, func(q *Request) bool { return q.ID == o.ID })
			h.asks(0, o, 2, 100, answer)
			h.asks(1, o, 2, 120, answer)
			h.asks(2, o, round, 150, late)
		}
	}
	afterRound1 := func(h *builder) {
		expires(No, No, 2, 1098)(h)
		h.asks(0, h.Ops[0], 1, 0, No)
	}
	lossBeforeRefusal := func(h *builder) { // a majority was asked after it, so it excuses nothing
		expires(No, No, 2, 1098)(h)
		h.fault(MayLoseData, everywhere, AllKeys, 105, 110)
	}
	runCases(t, map[string]testCase{
		"an earlier round":            {expires(Yes, No, 1, 1100), nil},
		"an earlier round, too early": {expires(Yes, No, 1, 1098), []string{"model"}},
		"the same round, too early":   {expires(Yes, No, 2, 1098), []string{"model"}},
		"round 1 is not the start":    {afterRound1, []string{"model"}},
		"data loss before a refusal":  {lossBeforeRefusal, []string{"model"}},
		"a late grant, too early":     {expires(Yes, Yes, 2, 1118), []string{"model"}},
	})
}

// A lease on a bare majority may end when one of its servers loses its data.
func TestLostMajority(t *testing.T) {
	// The holder last sees its lease at 400 ms. The server loses the lease of id.
	loses := func(id string, lossAt, rivalAt int) func(*builder) {
		return func(h *builder) {
			o := h.holds(0, 0, 1, 0, 10)
			h.checksLease(o, 1, 400)
			h.request(o, Renew, 300, Yes)
			o.Lost, o.Taken, o.Checked.Deadline = at(500), true, at(1290)
			h.holds(1, rivalAt, rivalAt+1, 700, 20)
			h.votes(o)
			h.LostVotes = []LostVote{{ID: id, At: at(lossAt), Others: map[int]Instant{0: at(1300)}}}
		}
	}
	// Server 2 has the lease too, but has refused a renewal before.
	repaired := func(refusedAt int) func(*builder) {
		return func(h *builder) {
			loses("0:0", 350, 450)(h)
			h.LostVotes[0].Others[2] = at(1300)
			h.onServer(2, h.Ops[0], Renew, refusedAt, No)
		}
	}
	runCases(t, map[string]testCase{
		"the holder knows first":     {loses("0:0", 350, 450), nil},
		"a rival enters before that": {loses("0:0", 350, 380), []string{"model", "overlap"}},
		"it was renewed since":       {loses("0:0", 200, 450), []string{"early end", "model"}},
		"the loss comes later":       {loses("0:0", 550, 450), []string{"early end", "model"}},
		"a majority is left":         {repaired(100), []string{"early end", "model"}},
		"another lease is lost":      {loses("1:1", 350, 450), []string{"early end", "model"}},
	})
}

// A lock may lie idle for the round trips beyond half a TTL, but only after both faults.
func TestMissedHandOffBesideSlowServer(t *testing.T) {
	// The lock is free from 50 ms. A round trip takes 2 ms.
	idleUntil := func(granted, missedAt, slowUntil int) func(*builder) {
		return func(h *builder) {
			h.LinkDelay = time.Millisecond
			h.holds(0, 0, 1, 50, 10)
			o := h.holds(1, 5, granted, 610, 20)
			h.request(o, Acquire, 300, No)
			h.fault(HitsMinority, 1, AllKeys, 40, slowUntil)
			h.MissedHandOffs = []MissedHandOff{{ID: o.ID, Server: 2, At: at(missedAt)}}
			h.votes()
		}
	}
	idle := []string{"idle"}
	runCases(t, map[string]testCase{
		"both faults":              {idleUntil(568, 51, 900), nil},
		"for longer":               {idleUntil(569, 51, 900), idle},
		"no server is slow":        {idleUntil(551, 51, 45), idle},
		"an earlier one is missed": {idleUntil(551, 45, 900), idle},
	})
}

// A process's first calls on a quorum may need a second dial, but only if there are several.
func TestFirstCallsDialTwice(t *testing.T) {
	blames := func(calls, patience int) func(*builder) {
		return func(h *builder) {
			h.Servers = 3
			h.DialTime = 100 * time.Millisecond
			for range calls {
				blamesRedis(patience)(h)
			}
			h.Requests = nil
		}
	}
	runCases(t, map[string]testCase{
		"two calls":            {blames(2, 200), nil},
		"with time for both":   {blames(2, 220), []string{"errors"}},
		"one call":             {blames(1, 200), []string{"errors"}},
		"one without the time": {blames(1, 100), nil},
	})
}
