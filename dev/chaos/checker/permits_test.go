package checker

import (
	"slices"
	"testing"
)

// permit is like holds, but for a permit.
func (b *builder) permit(limit, process, called, granted, unlock int, token int64) *Op {
	o := b.holds(process, called, granted, unlock, token)
	o.Limit = limit
	return o
}

// afterLoss makes a goroutine enter a Semaphore of 1 at 51. Another goroutine
// lost its lease before that, and releases at unlock.
func afterLoss(unlock int) func(*builder) {
	return func(h *builder) {
		h.fault(MayLoseData, everywhere, 0, 20, 21)
		lost := h.permit(1, 0, 0, 1, unlock, 10)
		lost.LocalLimit, lost.Lost, lost.Taken = 1, at(30), true
		h.permit(1, 0, 50, 51, 70, 20).LocalLimit = 1
	}
}

// requeued adds a permit, requested at 60 with the given position, that overtakes
// a writer queued at 50. At 5, Redis gave position 7 to an earlier ID of process.
func requeued(process int, position int64) func(*builder) {
	return func(h *builder) {
		h.holds(0, 0, 1, 100, 10)
		h.request(&Op{Process: process, ID: "earlier"}, Acquire, 5, No).GotPosition = 7
		h.holds(2, 50, 201, 210, 30)
		first := len(h.Requests)
		h.permit(2, 1, 60, 101, 200, 20)
		h.Requests[first].Position = position
	}
}

// requeuedLate is like requeued, but position 7 is in the reply to a repetition, sent at 55.
// The request at 5 has the given outcome.
func requeuedLate(first Outcome) func(*builder) {
	return func(h *builder) {
		requeued(1, 7)(h)
		earlier := h.Requests[slices.IndexFunc(h.Requests, func(q *Request) bool {
			return q.ID == "earlier"
		})]
		earlier.Outcome, earlier.GotPosition = first, 0
		h.request(&Op{Process: 1, ID: earlier.ID}, Acquire, 55, No).GotPosition = 7
	}
}

var permitCases = map[string]testCase{
	"as many permits as there are": {func(h *builder) {
		h.permit(2, 0, 0, 1, 60, 10)
		h.permit(2, 1, 5, 6, 70, 20)
		h.permit(2, 2, 7, 61, 90, 30)
	}, nil},
	"one permit too many": {func(h *builder) {
		h.permit(2, 0, 0, 1, 60, 10)
		h.permit(2, 1, 5, 6, 70, 20)
		h.permit(2, 2, 7, 51, 90, 30)
	}, []string{"model", "overlap"}},
	"one anonymous permit too many": {func(h *builder) {
		for i := range 3 {
			o := h.permit(2, i, 5*i, 5*i+1, 60, int64(10*i+1))
			o.ID, o.Anonymous = "", true
		}
	}, []string{"model", "overlap"}},
	"one permit too many, because the server lost its data": {func(h *builder) {
		h.permit(2, 0, 0, 1, 60, 10)
		h.permit(2, 1, 5, 6, 70, 20)
		h.permit(2, 2, 7, 51, 90, 30)
		h.fault(MayLoseData, everywhere, 0, 40, 41)
	}, nil},
	"one anonymous permit too many, long after the server lost its data": {func(h *builder) {
		for i := range 3 {
			o := h.permit(2, i, 5000+5*i, 5001+5*i, 5060, int64(10*i+1))
			o.ID, o.Anonymous = "", true
		}
		h.fault(MayLoseData, everywhere, 0, 40, 41)
	}, []string{"model", "overlap"}},
	"a process with a higher limit": {func(h *builder) {
		h.permit(2, 0, 0, 1, 60, 10)
		h.permit(2, 1, 5, 6, 70, 20)
		h.permit(3, 2, 7, 8, 90, 30)
	}, nil},
	"a process with a lower limit": {func(h *builder) {
		h.permit(3, 0, 0, 1, 60, 10)
		h.permit(3, 1, 5, 6, 70, 20)
		h.permit(2, 2, 7, 8, 90, 30)
	}, []string{"overlap"}},
	"a process with a lower limit that came before the others": {func(h *builder) {
		h.permit(2, 2, 0, 7, 90, 10)
		h.permit(3, 0, 1, 2, 60, 20)
		h.permit(3, 1, 5, 6, 70, 30)
	}, nil},
	"a process with a lower limit that sent its request twice": {func(h *builder) {
		h.permit(3, 0, 0, 1, 60, 10)
		h.permit(3, 1, 5, 6, 70, 20)
		h.request(h.permit(2, 2, 7, 51, 90, 30), Acquire, 50, Yes)
	}, nil},
	"a permit alongside a writer": {func(h *builder) {
		h.permit(2, 0, 0, 1, 60, 10)
		h.holds(1, 5, 51, 70, 20)
	}, []string{"model", "overlap"}},
	"a permit alongside a reader": {func(h *builder) {
		h.holds(0, 0, 1, 60, 10).Read = true
		h.permit(2, 1, 5, 51, 70, 20)
	}, []string{"model", "overlap"}},
	"tokens of permits in any order": {func(h *builder) {
		h.permit(2, 0, 0, 1, 60, 20)
		h.permit(2, 1, 5, 6, 70, 10)
	}, nil},
	"permits with one token": {func(h *builder) {
		h.permit(2, 0, 0, 1, 60, 10)
		h.permit(2, 1, 5, 6, 70, 10)
	}, []string{"tokens"}},
	"a permit with a token below that of an earlier writer": {func(h *builder) {
		h.holds(0, 0, 1, 20, 10)
		h.permit(2, 1, 30, 31, 70, 9)
	}, []string{"model", "tokens"}},
	"a writer with a token below that of an earlier permit": {func(h *builder) {
		h.permit(2, 1, 0, 1, 20, 10)
		h.holds(0, 30, 31, 70, 9)
	}, []string{"model", "tokens"}},
	"a waiter behind a writer and an anonymous permit": {func(h *builder) {
		h.holds(0, 0, 1, 100, 10)
		o := h.permit(2, 1, 5, 101, 200, 20)
		o.ID, o.Anonymous = "", true
		h.holds(2, 50, 201, 210, 30)
	}, nil},
	"a process that overtakes a waiter for a permit": {func(h *builder) {
		h.permit(1, 0, 0, 1, 100, 10)
		h.permit(1, 1, 5, 201, 210, 30)
		h.permit(1, 2, 50, 101, 200, 20)
	}, []string{"order"}},
	"a process that is not notified of its permit": {func(h *builder) {
		h.permit(1, 0, 0, 1, 100, 10)
		h.permit(1, 1, 5, 201, 210, 30)
		h.permit(1, 2, 50, 101, 200, 20)
		h.fault(LosesMessages, 1, AllKeys, 90, 110)
	}, nil},
	"an anonymous permit that lives on after its process has lost it": {func(h *builder) {
		h.Permits = 1
		o := h.permit(1, 0, 0, 1, 990, 10)
		o.ID, o.Anonymous, o.Limited, o.Lost = "", true, true, at(400)
		h.permit(1, 1, 5, 991, 995, 20)
	}, nil},
	"processes that get permits together, in any order": {func(h *builder) {
		h.permit(2, 0, 0, 1, 100, 10)
		h.permit(2, 1, 5, 102, 210, 30)
		h.permit(2, 2, 50, 101, 200, 20)
	}, nil},
	"a goroutine that enters alongside one that has lost its lease": {
		afterLoss(60), []string{"local limit"},
	},
	"a goroutine that enters after one that has lost its lease": {afterLoss(40), nil},
	"a goroutine that overtakes another of its Semaphore during a fault": {func(h *builder) {
		h.permit(1, 0, 5, 201, 210, 30)
		h.permit(1, 0, 50, 101, 200, 20)
		h.fault(DelaysMessages, everywhere, AllKeys, 0, 300)
	}, []string{"local order"}},
	"a new ID with the position of an old one":      {requeued(1, 7), nil},
	"a new ID without a position":                   {requeued(1, 0), []string{"order"}},
	"a new ID with the position of another process": {requeued(3, 7), []string{"order"}},
	"a position whose first reply was lost":         {requeuedLate(Unknown), nil},
	"a position that only a later request got":      {requeuedLate(No), []string{"order"}},
	"a TryLock that gets no free permit": {func(h *builder) {
		h.Permits = 2
		h.permit(2, 0, 0, 1, 100, 10)
		h.tryLock(1, 50, 51).Limit = 2
	}, []string{"try lock"}},
	"a TryLock while all permits are held": {func(h *builder) {
		h.Permits = 2
		h.permit(2, 0, 0, 1, 100, 10)
		h.permit(2, 1, 0, 1, 100, 20)
		h.tryLock(2, 50, 51).Limit = 2
	}, nil},
	"a waiter that gets no free permit": {func(h *builder) {
		h.Permits = 2
		h.permit(2, 0, 0, 1, 900, 10)
		h.permit(2, 1, 5, 700, 710, 20)
	}, []string{"idle"}},
	"a waiter while all permits are held": {func(h *builder) {
		h.Permits = 1
		h.permit(1, 0, 0, 1, 900, 10)
		h.permit(1, 1, 5, 901, 910, 20)
	}, nil},
	"a waiter behind a waiter that another lock keeps out": {func(h *builder) {
		h.Permits = 2
		h.permit(2, 0, 0, 1, 900, 10)
		h.holds(1, 2, 901, 902, 20)
		h.permit(2, 2, 5, 903, 910, 30)
	}, nil},
}

func TestPermitHistories(t *testing.T) { runCases(t, permitCases) }

func TestUnansweredSince(t *testing.T) {
	for name, c := range map[string]struct {
		between Request // sent at 2, between an unanswered request and its repetition
		want    int
	}{
		"another unanswered one": {Request{Script: Acquire, Outcome: Unknown}, 1},
		"a refusal":              {Request{Script: Acquire, Outcome: No}, 3},
		"another server's":       {Request{Script: Acquire, Outcome: No, Server: 1}, 1},
		"another ID's":           {Request{Script: Acquire, Outcome: No, ID: "other"}, 1},
		"a release":              {Request{Script: Release, Outcome: No}, 1},
	} {
		c.between.Sent = at(2)
		first := &Request{Script: Acquire, Sent: at(1), Outcome: Unknown}
		last := &Request{Script: Acquire, Sent: at(3), Outcome: No}
		h := &History{Requests: []*Request{first, &c.between, last}}
		if got := h.unansweredSince(last); got != at(c.want) {
			t.Errorf("%s: got %v, want %v", name, got, at(c.want))
		}
	}
}
