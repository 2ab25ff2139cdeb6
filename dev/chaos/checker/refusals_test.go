package checker

import "testing"

// stores records that a server has c for the first key.
func (b *builder) stores(c Occupants, from, to int) {
	b.Occupancies = append(b.Occupancies, &Occupancy{From: at(from), To: at(to), Occupants: c})
}

// watched has the model check refusals. The network is slow, which suspends checkTryLocks.
func watched(build func(*builder)) func(*builder) {
	return func(h *builder) {
		h.ServersWatched = true
		h.fault(DelaysMessages, everywhere, AllKeys, 0, 1000)
		build(h)
	}
}

// unlocksSlowly adds a writer whose unlock lasts from 10 to 500, and runs in Redis at released.
func (b *builder) unlocksSlowly(released int) {
	o := b.holds(0, 0, 1, 10, 10)
	o.Unlocked = at(500)
	b.stores(Occupants{Writer: o.ID}, 1, released)
}

// refusedBy adds a try in the mode of like, while a server has c.
func refusedBy(c Occupants, like Op) func(*builder) {
	return watched(func(h *builder) {
		h.Permits = like.Limit
		h.stores(c, 0, 50)
		o := h.tryLock(1, 40, 60)
		o.Read, o.Limit = like.Read, like.Limit
	})
}

var illegal = []string{"model"}

var refusalCases = map[string]testCase{
	"by a leftover lease": {refusedBy(Occupants{Writer: "late"}, Op{}), nil},
	"a reader by readers": {refusedBy(Occupants{Readers: true}, Op{Read: true}), illegal},
	"a permit below it":   {refusedBy(Occupants{Permits: 1}, Op{Limit: 2}), illegal},
	"by another refused try": {watched(func(h *builder) {
		h.stores(Occupants{Writer: "late"}, 0, 50)
		h.tryLock(1, 40, 80)
		h.tryLock(1, 60, 80)
	}), illegal},
	"during an unlock": {watched(func(h *builder) {
		h.unlocksSlowly(400)
		h.tryLock(1, 300, 310)
	}), nil},
	"during an unlock that the next holder proves complete": {watched(func(h *builder) {
		h.unlocksSlowly(11)
		h.holds(2, 20, 21, 30, 20)
		h.tryLock(1, 300, 310)
	}), illegal},
	"by each other, without faults": {func(h *builder) {
		h.tryLock(1, 40, 80)
		h.tryLock(2, 60, 80)
	}, []string{"try lock"}},
}

func TestRefusals(t *testing.T) { runCases(t, refusalCases) }

// The search does not try the subsets of concurrent refusals, even if it must fail.
func TestConcurrentRefusalsAreDecided(t *testing.T) {
	h := newBuilder()
	h.ServersWatched = true
	h.unlocksSlowly(200)
	for i := range 50 {
		h.tryLock(1, 20+i, 100+i)
	}
	h.holds(2, 210, 211, 220, 20)
	h.prepare()
	if found := checkModel(h.History, 10_000); len(found) != 0 {
		t.Errorf("found %v, want nothing", found)
	}
	h.tryLock(1, 300, 310)
	if found := checkModel(h.History, 10_000); len(found) != 1 || found[0].Checker != "model" {
		t.Errorf("found %v, want a violation", found)
	}
}

// sharesRefusal adds a try from 20 to 30 that sends nothing, while process 0 holds the lock. A
// try in process 1 has a request from sent to replied.
func sharesRefusal(process, sent, replied int) func(*builder) {
	return func(h *builder) {
		h.holds(0, 0, 1, 50, 10)
		h.tryLock(process, 20, 30)
		h.Requests = h.Requests[:len(h.Requests)-1]
		h.tryLock(1, sent, replied)
		h.Requests[len(h.Requests)-1].Replied = at(replied)
	}
}

func TestStaleRefusals(t *testing.T) {
	stale := []string{"stale refusal"}
	runCases(t, map[string]testCase{
		"a later request":              {sharesRefusal(1, 25, 30), nil},
		"an earlier request":           {sharesRefusal(1, 19, 30), stale},
		"an unanswered request":        {sharesRefusal(1, 25, 31), stale},
		"a request of another process": {sharesRefusal(2, 25, 30), stale},
	})
}
