package checker

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"
)

// at returns the instant ms milliseconds into a test history.
func at(ms int) Instant { return Instant(time.Hour + time.Duration(ms)*time.Millisecond) }

// slots is the number of slots, and of processes, in a test history.
const slots = 6

// A builder builds a test history. Each process has its own slot.
type builder struct{ *History }

func newBuilder() *builder {
	b := &builder{&History{
		TTL: time.Second, Keys: []string{"a", "b", "c", "d"}, Goroutines: 4,
	}}
	for slot := range slots {
		b.Processes = append(b.Processes, Process{Slot: slot})
	}
	return b
}

// holds adds a hold of the first key, and its requests. The process calls at
// called, is granted the lock at granted, and unlocks at unlock unless that is 0.
func (b *builder) holds(process, called, granted, unlock int, token int64) *Op {
	o := &Op{
		Process: process, Slot: process, Number: len(b.Ops), Kind: "Mutex",
		ID: fmt.Sprintf("%d:%d", process, len(b.Ops)), Token: token,
		Called: at(called), Granted: at(granted),
	}
	b.Ops = append(b.Ops, o)
	q := b.request(o, Acquire, called, Yes)
	if granted > called+1 {
		q.Outcome, q.Queues = No, true
	}
	if unlock != 0 {
		o.UnlockCalled, o.Unlocked, o.Released = at(unlock), at(unlock+1), true
		b.request(o, Release, unlock, Yes)
		b.checksLease(o, granted, unlock)
	}
	return o
}

// request adds a request whose reply arrives after 1 ms.
func (b *builder) request(o *Op, s Script, sent int, a Outcome) *Request {
	q := &Request{
		Process: o.Process, Slot: o.Slot, ID: o.ID, Script: s, Sent: at(sent),
		Replied: at(sent + 1),
		Outcome: a,
	}
	b.Requests = append(b.Requests, q)
	return q
}

// checksLease adds a successful lease check by o at each of the times.
func (b *builder) checksLease(o *Op, times ...int) {
	for _, ms := range times {
		o.Checked = LeaseCheck{At: at(ms), Read: at(ms), Deadline: at(ms + 10)}
		o.Checks = append(o.Checks, o.Checked)
	}
}

// joins makes o a reader that sends no requests and shares the lease of other, a
// reader in the same process.
func (b *builder) joins(o, other *Op) {
	o.Read, other.Read = true, true
	b.Requests = slices.DeleteFunc(b.Requests, func(q *Request) bool { return q.ID == o.ID })
	o.ID = other.ID
}

// handsOff makes o hand its lease off to next in the same process, bypassing Redis.
func (b *builder) handsOff(o, next *Op) {
	b.Requests = slices.DeleteFunc(b.Requests, func(q *Request) bool {
		return q.ID == next.ID || q.ID == o.ID && q.Script == Release
	})
	next.ID = o.ID
}

// tryLock adds an op that does not queue and is refused.
func (b *builder) tryLock(process, called, refused int) *Op {
	o := &Op{
		Process: process, Slot: process, Number: len(b.Ops), Kind: "Mutex", Try: true,
		ID: fmt.Sprintf("%d:%d", process, len(b.Ops)), Called: at(called), Refused: at(refused),
	}
	b.Ops = append(b.Ops, o)
	b.request(o, Acquire, called, No)
	return o
}

// retains makes o retain its lease at unlock and release it at released, or never
// if that is 0.
func (b *builder) retains(o *Op, released int) {
	for _, q := range b.Requests {
		if q.ID == o.ID {
			q.ID += "r"
		}
	}
	o.ID += "r"
	b.Requests = slices.DeleteFunc(b.Requests, func(q *Request) bool {
		return q.ID == o.ID && q.Script == Release
	})
	if released != 0 {
		b.request(o, Release, released, Yes)
	}
}

// recalls makes process 1 recall a lock retained by process 0 the given number of
// times. Each time, process 0 requests it again after later ms.
func (b *builder) recalls(times, later int) {
	for i := range times {
		start := 100 * i
		b.retains(b.holds(0, start, start+1, start+10, int64(10*i+1)), start+20)
		b.holds(1, start+19, start+21, start+23, int64(10*i+2))
		b.retains(b.holds(0, start+20+later, start+24+later, start+26+later, int64(10*i+3)),
			start+60)
	}
}

// slowHandOff adds one hand-off with link delay and replica lag, all in milliseconds.
func slowHandOff(delay, lag time.Duration, took int) func(*builder) {
	return func(h *builder) {
		h.LinkDelay, h.ReplicaLag = delay*time.Millisecond, lag*time.Millisecond
		h.holds(0, 0, 1, 100, 1)
		h.holds(1, 5, 101+took, 300, 2)
	}
}

// everywhere is the slot of a fault that hits all processes.
const everywhere = -1

// fault adds a fault.
func (b *builder) fault(effects Effects, slot, key, start, end int) {
	f := &Fault{Name: "fault", Start: at(start), End: at(end), Key: key, Effects: effects}
	if slot != everywhere {
		f.Slots = []int{slot}
	}
	b.Faults = append(b.Faults, f)
}

// A testCase is a history and the checkers that should report violations in it.
type testCase struct {
	build func(*builder)
	found []string
}

var basicCases = map[string]testCase{
	"nothing": {func(*builder) {}, nil},
	"one after another": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.holds(1, 5, 51, 60, 20)
	}, nil},
	"two holders": {func(h *builder) {
		h.holds(0, 0, 1, 60, 10)
		h.holds(1, 5, 51, 70, 20)
	}, []string{"model", "overlap"}},
	"two holders, because the server lost its data": {func(h *builder) {
		h.holds(0, 0, 1, 60, 10)
		h.holds(1, 5, 51, 70, 20)
		h.fault(MayLoseData, everywhere, 0, 40, 41)
	}, nil},
	"a lower token, with one master, which may have lost leases": {func(h *builder) {
		h.holds(0, 41, 42, 60, 20)
		h.holds(1, 45, 46, 70, 10)
		h.fault(MayLoseData, everywhere, 0, 40, 300)
	}, []string{"model", "tokens"}},
	"a duplicate token, with one master, which may have lost leases": {func(h *builder) {
		h.holds(0, 0, 1, 30, 10)
		h.holds(1, 41, 51, 70, 10)
		h.fault(MayLoseData, everywhere, 0, 40, 300)
	}, []string{"model", "tokens"}},
	"two holders, with one master, which may have lost leases": {func(h *builder) {
		h.holds(0, 0, 1, 500, 10)
		h.request(h.Ops[0], Renew, 400, Yes)
		h.holds(1, 5, 51, 70, 20).Released = false
		h.fault(MayLoseData, everywhere, 0, 40, 300)
	}, []string{"model"}},
	"two holders, after there were two masters": {func(h *builder) {
		h.holds(0, 0, 1, 500, 10)
		h.request(h.Ops[0], Renew, 400, Yes)
		h.holds(1, 5, 351, 370, 20).Released = false
		h.fault(MayLoseData|SplitsServers, everywhere, 0, 40, 300)
	}, []string{"model"}},
	"two holders, because messages were late": {func(h *builder) {
		h.holds(0, 0, 1, 60, 10)
		h.holds(1, 5, 51, 70, 20)
		h.fault(DelaysMessages, everywhere, AllKeys, 40, 41)
	}, []string{"model", "overlap"}},
	"two holders, because the server lost another key": {func(h *builder) {
		h.holds(0, 0, 1, 60, 10)
		h.holds(1, 5, 51, 70, 20)
		h.fault(MayLoseData, everywhere, 1, 40, 41)
	}, []string{"model", "overlap"}},
	"two holders, after the server could have lost data, but had not": {func(h *builder) {
		h.request(h.holds(0, 0, 1, 60, 10), Renew, 45, Yes)
		h.request(h.holds(1, 5, 51, 70, 20), Acquire, 46, No)
		h.fault(MayLoseData, everywhere, 0, 40, 41)
	}, []string{"model", "overlap"}},
	"readers at once": {func(h *builder) {
		h.holds(0, 0, 1, 60, 10).Read = true
		h.holds(1, 5, 6, 70, 20).Read = true
	}, nil},
	"a writer alongside a reader": {func(h *builder) {
		h.holds(0, 0, 1, 60, 10).Read = true
		h.holds(1, 5, 6, 70, 20)
	}, []string{"model", "overlap"}},
	"a renewal that succeeds after the lease could expire": {func(h *builder) {
		h.request(h.holds(0, 0, 1, 0, 10), Renew, 500, Yes).Replied = at(1400)
		h.holds(1, 1100, 1101, 1200, 20)
		h.fault(DelaysMessages, everywhere, AllKeys, 0, 1400)
	}, nil},
	"a second holder, after a renewal that was late but in time": {func(h *builder) {
		h.request(h.holds(0, 0, 1, 0, 10), Renew, 500, Yes).Replied = at(900)
		h.holds(1, 1100, 1101, 1200, 20)
		h.fault(DelaysMessages, everywhere, AllKeys, 0, 1400)
	}, []string{"model"}},
	"a second holder before the expiry, with a renewal that was too late": {func(h *builder) {
		h.request(h.holds(0, 0, 1, 0, 10), Renew, 500, Yes).Replied = at(1400)
		h.holds(1, 900, 901, 950, 20)
		h.fault(DelaysMessages, everywhere, AllKeys, 0, 1400)
	}, []string{"model"}},
	"a renewal that is sent and succeeds during the next hold": {func(h *builder) {
		h.request(h.holds(0, 0, 1, 0, 10), Renew, 1150, Yes)
		h.holds(1, 1100, 1101, 1200, 20)
		h.fault(DelaysMessages, everywhere, AllKeys, 0, 1400)
	}, []string{"model"}},
	"a lease that expired": {func(h *builder) {
		o := h.holds(0, 0, 1, 0, 10)
		h.checksLease(o, 1, 900)
		o.Lost = at(980)
		h.fault(DelaysMessages, 0, AllKeys, 100, 1200)
		h.request(h.holds(1, 5, 1001, 1010, 20), Acquire, 700, No)
	}, nil},
	"a lease that expired, without a fault": {func(h *builder) {
		o := h.holds(0, 0, 1, 0, 10)
		h.checksLease(o, 1, 900)
		o.Lost = at(980)
		h.request(h.holds(1, 5, 1001, 1010, 20), Acquire, 700, No)
	}, []string{"lost"}},
	"a lease that is granted to another before it can have expired": {func(h *builder) {
		h.checksLease(h.holds(0, 10, 11, 0, 10), 11)
		h.fault(StopsProcess, 0, AllKeys, 12, 3000)
		h.request(h.holds(1, 15, 1005, 1006, 20), Acquire, 700, No)
	}, []string{"model"}},
	"a deadline that is too late": {func(h *builder) {
		o := h.holds(0, 0, 1, 50, 10)
		o.Checks[1].Deadline = at(1001)
	}, []string{"deadline"}},
	"a deadline that a renewal moved": {func(h *builder) {
		o := h.holds(0, 0, 1, 50, 10)
		h.request(o, Renew, 20, Yes)
		o.Checks[1].Deadline = at(1001)
	}, nil},
	"a deadline moved by an unanswered renewal": {func(h *builder) {
		o := h.holds(0, 0, 1, 50, 10)
		h.request(o, Renew, 20, Unknown)
		o.Checks[1].Deadline = at(1001)
	}, []string{"deadline"}},
	"a token that decreases": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.holds(1, 55, 56, 60, 9)
	}, []string{"model", "tokens"}},
	"a duplicate token": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.holds(1, 55, 56, 60, 10)
	}, []string{"model", "tokens"}},
	"a reader admitted under a lease that its process had": {func(h *builder) {
		a := h.holds(0, 0, 1, 70, 10)
		b := h.holds(0, 40, 41, 60, 10)
		h.joins(b, a)
	}, nil},
	"a reader admitted alongside a writer": {func(h *builder) {
		a := h.holds(0, 0, 1, 10, 10)
		h.holds(1, 5, 12, 60, 20)
		b := h.holds(0, 30, 31, 50, 10)
		h.joins(b, a)
	}, []string{"model", "overlap"}},
	"a reader with the token of a writer": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.holds(1, 55, 56, 60, 10).Read = true
	}, []string{"model", "tokens"}},
	"a lease that was taken away": {func(h *builder) {
		o := h.holds(0, 0, 1, 50, 10)
		o.Lost, o.Taken, o.Released = at(30), true, false
	}, []string{"early end"}},
	"a lease that the server lost": {func(h *builder) {
		o := h.holds(0, 0, 1, 50, 10)
		o.Lost, o.Taken, o.Released = at(30), true, false
		h.fault(MayLoseData, everywhere, AllKeys, 20, 21)
	}, nil},
	"a key that was re-created": {func(h *builder) {
		h.request(h.holds(0, 0, 1, 50, 10), Renew, 30, Yes)
		h.fault(MayLoseData|LosesData, everywhere, 0, 20, 21)
	}, []string{"revived"}},
	"a process that overtakes another": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.holds(1, 5, 60, 65, 20)
		h.holds(2, 20, 51, 59, 15)
	}, []string{"order"}},
	"a holder that ignores its deadline": {func(h *builder) {
		o := h.holds(0, 0, 1, 50, 10)
		o.Checks[1].Deadline = at(49)
	}, []string{"deadline"}},
	"a lock whose dead waiters were skipped": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.fault(StopsProcess, 2, AllKeys, 40, 3000)
		h.request(h.holds(1, 5, 1200, 1210, 20), Acquire, 900, No)
	}, nil},
	"a lock whose dead waiters were not skipped": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.fault(StopsProcess, 2, AllKeys, 40, 3000)
		h.request(h.holds(1, 5, 1300, 1310, 20), Acquire, 900, No)
	}, []string{"idle"}},
	"a crash": {func(h *builder) {
		h.holds(0, 0, 1, 0, 10)
		h.Processes[0].Ended = at(30)
		h.fault(StopsProcess|KillsProcess, 0, AllKeys, 30, 40)
		h.request(h.holds(1, 5, 1020, 1030, 20), Acquire, 900, No)
	}, nil},
	"a crash that costs more than a TTL and 200 ms": {func(h *builder) {
		h.holds(0, 0, 1, 0, 10)
		h.Processes[0].Ended = at(30)
		h.fault(StopsProcess|KillsProcess, 0, AllKeys, 30, 40)
		h.request(h.holds(1, 5, 1300, 1310, 20), Acquire, 900, No)
	}, []string{"crash"}},
	"a TryLock that is refused a lock in use": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.tryLock(1, 20, 22)
	}, nil},
	"a TryLock that is refused a lock nobody wants": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.tryLock(1, 60, 110)
	}, []string{"try lock"}},
	"a process that retains a lock right after each recall": {func(h *builder) {
		h.recalls(3, 5)
	}, []string{"recalls"}},
	"a process that cools down after a recall": {func(h *builder) { h.recalls(3, 10) }, nil},
	"a lease that stays idle when the subscription disconnects": {func(h *builder) {
		h.retains(h.holds(0, 0, 1, 50, 10), 700)
		h.Disconnects = []Disconnect{{Process: 0, At: at(100)}}
	}, []string{"disconnects"}},
	"a lease that is released when the subscription disconnects": {func(h *builder) {
		h.retains(h.holds(0, 0, 1, 50, 10), 101)
		h.Disconnects = []Disconnect{{Process: 0, At: at(100)}}
	}, nil},
	"a waiter that is notified on slow links":     {slowHandOff(3, 0, 34), nil},
	"a waiter that is not notified on slow links": {slowHandOff(3, 0, 35), []string{"hand-off"}},
	"an idle lock, because messages are lost": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.holds(1, 5, 600, 610, 20)
		h.fault(LosesMessages, everywhere, AllKeys, 0, 1000)
	}, []string{"idle"}},
	"a deadline beyond its extension": {func(h *builder) {
		o := h.holds(0, 0, 1, 50, 10)
		h.request(o, Renew, 20, Yes).TTL = 3 * time.Second
		o.Checks[1].Deadline = at(3021)
	}, []string{"deadline"}},
	"a lock granted to another before an extended lease can have expired": {func(h *builder) {
		o := h.holds(0, 0, 1, 0, 10)
		h.checksLease(o, 1)
		h.request(o, Renew, 20, Yes).TTL = 3 * time.Second
		h.fault(StopsProcess, 0, AllKeys, 21, 4000)
		h.request(h.holds(1, 1500, 2000, 2010, 20), Acquire, 1900, No)
	}, []string{"model"}},
	"two holders, because the server lost a lease that is renewed later": {func(h *builder) {
		o := h.holds(0, 0, 1, 90, 10)
		h.request(o, Renew, 70, Yes)
		h.request(h.holds(1, 5, 51, 60, 20), Acquire, 45, No)
		h.fault(MayLoseData, everywhere, 0, 40, 41)
	}, []string{"model", "overlap"}},
	"a lease that is handed off in its process": {func(h *builder) {
		h.handsOff(h.holds(0, 0, 1, 50, 10), h.holds(0, 46, 51, 60, 11))
	}, nil},
	"a lease that is handed off while another process holds": {func(h *builder) {
		h.handsOff(h.holds(0, 0, 1, 50, 10), h.holds(0, 46, 51, 60, 11))
		h.holds(1, 5, 45, 46, 30)
	}, []string{"model", "overlap", "tokens"}},
	"a lock idle for 11 ms": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.holds(1, 5, 62, 70, 20) // the release's reply arrived at 51
	}, []string{"hand-off", "idle"}},
	"a lock idle for 9 ms": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.holds(1, 5, 59, 70, 20)
	}, nil},
	"a call that had a problem": {func(h *builder) {
		h.holds(0, 0, 1, 50, 10).Problem = "it holds no lease"
	}, []string{"calls"}},
}

// Each violation is found by exactly the expected checkers, unless a fault exempts it.
func TestCheckers(t *testing.T) { runCases(t, basicCases) }

var safetyCheckers = []string{
	"model", "overlap", "deadline", "tokens", "revived", "local overlap", "local limit", "calls",
	"stale refusal",
}

func runCases(t *testing.T, histories map[string]testCase) {
	for name, c := range histories {
		t.Run(name, func(t *testing.T) {
			h := newBuilder()
			c.build(h)
			found := make(map[string]bool)
			r := All(h.History)
			for _, x := range r.Violations {
				found[x.Checker] = true
			}
			if got := slices.Sorted(maps.Keys(found)); !slices.Equal(got, c.found) {
				t.Errorf("found by %q, want %q:\n%v", got, c.found, r.Violations)
			}
			for _, x := range Safety(h.History).Violations {
				if !slices.Contains(safetyCheckers, x.Checker) {
					t.Errorf("Safety reports %v, which a slow machine can cause", x)
				}
			}
		})
	}
}

// A key with too many orderings to search is undecided. Here, readers in any
// order are followed by two concurrent writers.
func TestUndecided(t *testing.T) {
	h := newBuilder()
	for i := range 40 {
		h.holds(i%slots, 0, 100, 200, int64(10+i)).Read = true
	}
	h.holds(0, 0, 110, 190, 60)
	h.holds(1, 0, 110, 190, 70)
	h.prepare()
	if found := checkModel(h.History, 1000); len(found) != 1 || found[0].Checker != Undecided {
		t.Errorf("found %v, want undecided", found)
	}
}
