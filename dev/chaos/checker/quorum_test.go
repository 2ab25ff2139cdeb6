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

// repairs adds a repair of o's lease on one server.
func (b *builder) repairs(server int, o *Op, sent int, a Outcome) {
	q := b.request(o, Acquire, sent, a)
	q.Server, q.Repair = server, true
}

// losesABareLease makes one server refuse a lease at refused, and another fail at 100 ms.
func losesABareLease(refused int) func(*builder) {
	return func(h *builder) {
		o := h.holds(0, 0, 1, 0, 10)
		h.checksLease(o, 1, 900)
		o.Lost = at(980)
		h.fault(HitsMinority|LosesWaiters, everywhere, AllKeys, 100, 1200)
		h.request(h.holds(1, 5, 1001, 1010, 20), Acquire, 700, No)
		h.votes(o)
		h.repairs(2, o, refused, No)
	}
}

// lacks records that, at when, server 2 lacks a lease granted at 1 ms.
func (b *builder) lacks(when int) {
	o := b.holds(0, 0, 1, 300, 10)
	b.votes(o)
	b.Shortfalls = append(b.Shortfalls, Shortfall{ID: o.ID, Server: 2, At: at(when)})
}

// lacksBehind is like lacks, with round trips of 20 ms. The release of another ID is sent to
// server 0 at began, and to the given server at sent.
func lacksBehind(began, server, sent, when int) func(*builder) {
	return func(h *builder) {
		h.LinkDelay = 10 * time.Millisecond
		h.lacks(when)
		earlier := &Op{ID: "earlier"}
		h.onServer(0, earlier, Release, began, Yes)
		h.onServer(server, earlier, Release, sent, Yes)
	}
}

// lacksAfterRenewal is like lacks, with round trips of 20 ms. The other servers renew the lease,
// which would have expired after a second.
func lacksAfterRenewal(renewed, when int) func(*builder) {
	return func(h *builder) {
		h.LinkDelay = 10 * time.Millisecond
		o := h.holds(0, 0, 1, 1200, 10)
		h.votes(o)
		h.onServer(0, o, Renew, renewed, Yes)
		h.onServer(1, o, Renew, renewed, Yes)
		h.Shortfalls = append(h.Shortfalls, Shortfall{ID: o.ID, Server: 2, At: at(when)})
	}
}

// lacksUnheard is like lacks. A rival that queued on every server misses the hand-off of the given
// one at 1 ms, and asks that server again at asked.
func lacksUnheard(server, asked, when int) func(*builder) {
	return func(h *builder) {
		h.lacks(when)
		rival := &Op{Process: 1, Slot: 1, ID: "rival"}
		for server := range h.Servers {
			h.onServer(server, rival, Acquire, 0, No)
		}
		h.onServer(server, rival, Acquire, asked, Unknown)
		h.MissedHandOffs = []MissedHandOff{{ID: rival.ID, Server: server, At: at(1)}}
	}
}

// A refused repair does not exempt a lease that expires or is taken away.
func TestRefusedRepairsExemptNothing(t *testing.T) {
	runCases(t, map[string]testCase{
		"all servers granted the lease, and the faulty one refuses a repair": {func(h *builder) {
			o := h.holds(0, 0, 1, 0, 10)
			h.checksLease(o, 1, 900)
			o.Lost = at(980)
			h.fault(HitsMinority|LosesWaiters, everywhere, AllKeys, 300, 1200)
			h.request(h.holds(1, 5, 1001, 1010, 20), Acquire, 700, No)
			h.votes()
			h.repairs(0, o, 800, No)
		}, []string{"lost"}},
		"all servers renewed the lease for 20 TTLs after the fault": {func(h *builder) {
			o := h.holds(0, 0, 1, 0, 10)
			h.checksLease(o, 1, 900)
			for ms := 300; ms <= 20000; ms += 300 {
				h.request(o, Renew, ms, Yes)
			}
			o.Lost = at(20800)
			h.fault(HitsMinority|LosesWaiters, everywhere, AllKeys, 100, 150)
			h.votes()
			h.repairs(2, o, 110, No)
			h.repairs(2, o, 120, Yes)
		}, []string{"lost"}},
		"all servers had the lease, and the holder finds it taken": {func(h *builder) {
			o := h.holds(0, 0, 1, 0, 10)
			h.checksLease(o, 1, 400)
			o.Lost, o.Taken = at(500), true
			h.fault(HitsMinority|LosesWaiters, everywhere, AllKeys, 100, 150)
			h.votes()
			h.repairs(0, o, 400, No)
		}, []string{"early end"}},
	})
}

// Only a call that began before the first grant may wait for all servers, and only at its start.
func TestIdleLockOfANewQuorum(t *testing.T) {
	for name, c := range map[string]struct{ called, freed, latestGrant int }{
		"a call that lost the race for the first grant": {5, 50, 2005},
		"one that began after the first grant":          {11, 50, 550},
		"one that has waited behind a long hold":        {5, 1600, 2100},
	} {
		for late := range 2 {
			h := newBuilder()
			h.LinkDelay = time.Millisecond
			h.holds(0, 0, 10, c.freed, 10)
			h.holds(1, c.called, c.latestGrant+late, 3000, 20)
			h.votes()
			if found := checkIdle(h.History); len(found) != late {
				t.Errorf("%s, %d ms late: found %v", name, late, found)
			}
		}
	}
}

func TestBareMajority(t *testing.T) {
	bare := []string{"bare majority"}
	runCases(t, map[string]testCase{
		"for a moment": {func(h *builder) { h.lacks(26) }, nil},
		"for longer":   {func(h *builder) { h.lacks(27) }, bare},
		"for 8 round trips more": {func(h *builder) {
			h.LinkDelay = 10 * time.Millisecond
			h.lacks(186)
		}, nil},
		"for longer than that": {func(h *builder) {
			h.LinkDelay = 10 * time.Millisecond
			h.lacks(187)
		}, bare},
		"as long after an earlier lease's release":   {lacksBehind(0, 2, 50, 235), nil},
		"for longer after that release":              {lacksBehind(0, 2, 50, 236), bare},
		"after a release that lags too far":          {lacksBehind(0, 2, 200, 307), bare},
		"after a release on another server":          {lacksBehind(0, 1, 50, 187), bare},
		"after a release that began after the grant": {lacksBehind(2, 2, 50, 187), bare},
		"before a late release":                      {lacksBehind(0, 2, 900, 250), bare},
		"as long after a last-minute renewal":        {lacksAfterRenewal(900, 1085), nil},
		"for longer after that renewal":              {lacksAfterRenewal(900, 1086), bare},
		"after a renewal that is not needed yet":     {lacksAfterRenewal(900, 999), bare},
		"after a release that was refused": {func(h *builder) {
			lacksBehind(0, 2, 50, 187)(h)
			h.Requests[len(h.Requests)-1].Outcome = No
		}, bare},
		"after a release of another key": {func(h *builder) {
			lacksBehind(0, 2, 50, 187)(h)
			h.Requests[len(h.Requests)-1].Key = 1
		}, bare},
		"as long after a rival finds a missed hand-off": {lacksUnheard(2, 100, 125), nil},
		"for longer after it finds it":                  {lacksUnheard(2, 100, 126), bare},
		"until that rival's request is due":             {lacksUnheard(2, 900, 359), nil},
		"after that request is overdue":                 {lacksUnheard(2, 900, 360), bare},
		"after a missed hand-off of another server":     {lacksUnheard(1, 100, 27), bare},
		"before a missed hand-off": {func(h *builder) {
			lacksUnheard(2, 100, 27)(h)
			h.MissedHandOffs[0].At = at(28)
		}, bare},
		"after the holder's own missed hand-off": {func(h *builder) {
			lacksUnheard(2, 100, 27)(h)
			h.MissedHandOffs[0].ID = h.Ops[0].ID
		}, bare},
		"after that rival has asked another server": {func(h *builder) {
			lacksUnheard(2, 100, 125)(h)
			h.onServer(1, &Op{Process: 1, Slot: 1, ID: "rival"}, Acquire, 50, Unknown)
		}, nil},
		"after a missed hand-off of another key": {func(h *builder) {
			lacksUnheard(2, 100, 27)(h)
			for _, q := range h.Requests[len(h.Requests)-4:] {
				q.Key = 1
			}
		}, bare},
		"while a server has a fault": {func(h *builder) {
			h.fault(HitsMinority, everywhere, AllKeys, 0, 200)
			h.lacks(100)
		}, nil},
		"before a server has a fault": {func(h *builder) {
			h.fault(HitsMinority, everywhere, AllKeys, 101, 200)
			h.lacks(100)
		}, bare},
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
	"a lease that expires, because one server alone renewed it": {func(h *builder) {
		o := h.holds(0, 0, 1, 0, 10)
		h.checksLease(o, 1, 900)
		o.Lost = at(980)
		h.fault(DelaysMessages, 0, AllKeys, 100, 1200)
		h.request(h.holds(1, 5, 1001, 1010, 20), Acquire, 700, No)
		h.votes()
		h.onServer(0, o, Renew, 500, Yes)
	}, nil},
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
	"a new lease of a bare majority that expired":         {losesABareLease(110), []string{"lost"}},
	"a lease that expired, refused only before the fault": {losesABareLease(10), []string{"lost"}},
	"a lock that is idle, though a majority was healthy": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.fault(HitsMinority|LosesWaiters, everywhere, AllKeys, 40, 60)
		h.request(h.holds(1, 5, 600, 610, 20), Acquire, 300, No)
		h.votes()
	}, []string{"idle"}},
	"a lock that is idle until a waiter polls": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.fault(HitsMinority|LosesWaiters, everywhere, AllKeys, 40, 60)
		h.request(h.holds(1, 5, 540, 550, 20), Acquire, 300, No)
		h.votes()
	}, nil},
	"a lock idle until it expires on servers its holder could not reach": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.fault(HitsMinority|HitsMinorities, everywhere, AllKeys, 40, 60)
		h.request(h.holds(1, 5, 1500, 1510, 20), Acquire, 700, No)
		h.votes()
	}, nil},
	"a lease that is taken away, because a majority lost its data": {func(h *builder) {
		o := h.holds(0, 0, 1, 0, 10)
		h.checksLease(o, 1, 100)
		o.Lost, o.Taken = at(110), true
		h.fault(DelaysMessages|LosesVotes, everywhere, AllKeys, 50, 1200)
		h.request(h.holds(1, 5, 1001, 1010, 20), Acquire, 700, No)
		h.votes()
	}, nil},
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
	"a waiter overtaken by one that called at about the same time": {func(h *builder) {
		h.holds(0, 0, 1, 200, 10)
		h.holds(2, 9, 201, 210, 20)
		h.holds(1, 5, 211, 220, 30)
		h.votes()
	}, nil},
	"a waiter in the queue of one server that is overtaken": {func(h *builder) {
		h.holds(0, 0, 1, 200, 10)
		h.holds(2, 100, 201, 210, 20)
		o := h.holds(1, 5, 211, 220, 30)
		h.votes()
		for _, q := range h.Requests {
			if q.ID == o.ID && q.Server > 0 && q.Sent == o.Called {
				q.Outcome, q.Queues = Unknown, false
			}
		}
	}, nil},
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
	early := []string{"model"}
	runCases(t, map[string]testCase{
		"an earlier round":            {expires(Yes, No, 1, 1100), nil},
		"an earlier round, too early": {expires(Yes, No, 1, 1098), early},
		"the same round":              {expires(Yes, No, 2, 1100), nil},
		"the same round, too early":   {expires(Yes, No, 2, 1098), early},
		"hand-offs":                   {expires(No, No, 2, 1100), nil},
		"round 1 is not the start":    {afterRound1, early},
		"data loss before a refusal":  {lossBeforeRefusal, early},
		"a late grant":                {expires(Yes, Yes, 2, 1120), nil},
		"a late grant, too early":     {expires(Yes, Yes, 2, 1118), early},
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
	unexplained := []string{"early end", "model"}
	runCases(t, map[string]testCase{
		"the holder knows first":     {loses("0:0", 350, 450), nil},
		"a rival enters before that": {loses("0:0", 350, 380), []string{"model", "overlap"}},
		"it was renewed since":       {loses("0:0", 200, 450), unexplained},
		"the loss comes later":       {loses("0:0", 550, 450), unexplained},
		"a repair is not confirmed":  {repaired(320), nil},
		"a majority is left":         {repaired(100), unexplained},
		"another lease is lost":      {loses("1:1", 350, 450), unexplained},
	})
}

// A server that missed the last renewal does not keep the lease alive once its key has expired.
func TestMissedLastRenewal(t *testing.T) {
	renewal := func(sent, replied int, outcome Outcome) *Request {
		return &Request{Script: Renew, Sent: at(sent), Replied: at(replied), Outcome: outcome}
	}
	unanswered, accepted := renewal(360, 400, Unknown), renewal(370, 371, Yes)
	next, refused := renewal(400, 410, Unknown), renewal(440, 441, No)
	for name, c := range map[string]struct {
		requests []*Request
		want     bool
	}{
		"its key has expired":      {[]*Request{unanswered, refused}, true},
		"the refusal was slow":     {[]*Request{renewal(360, 441, No)}, true},
		"its key has not expired":  {[]*Request{unanswered, renewal(420, 421, No)}, false},
		"it was renewed since":     {[]*Request{accepted, next, refused}, false},
		"nothing was sent in time": {[]*Request{refused}, false},
		"it refuses after the end": {[]*Request{unanswered, renewal(440, 510, No)}, false},
		"it has not refused":       {[]*Request{unanswered, renewal(440, 441, Unknown)}, false},
	} {
		h := &History{TTL: time.Second, Requests: c.requests}
		loss := LostVote{At: at(350), Others: map[int]Instant{0: at(430)}}
		if got := h.missedLastRenewal(&Op{Lost: at(500)}, loss, 0); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

// The wait begins again only if a silent server has made the first request time out.
func TestBootstrapEnd(t *testing.T) {
	for name, c := range map[string]struct {
		ttl   time.Duration
		fault Fault
		want  int
	}{
		"a timeout":       {time.Second, Fault{End: at(1000), Effects: HitsMinority}, 2500},
		"an earlier thaw": {time.Second, Fault{End: at(999), Effects: HitsMinority}, 1500},
		"a longer TTL":    {bootstrapWait, Fault{End: at(9000), Effects: HitsMinority}, 1500},
		"another fault":   {time.Second, Fault{End: at(9000), Effects: LosesMessages}, 1500},
		"another process": {
			time.Second, Fault{End: at(9000), Effects: HitsMinority, Slots: []int{1}}, 1500,
		},
	} {
		h := &History{TTL: c.ttl, Faults: []*Fault{&c.fault}}
		if got := h.bootstrapEnd(&Op{Called: at(0)}); got != at(c.want) {
			t.Errorf("%s: the wait ends at %v, want %v", name, got, at(c.want))
		}
	}
}
