package checker

import "testing"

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
	"a permit alongside a writer": {func(h *builder) {
		h.permit(2, 0, 0, 1, 60, 10)
		h.holds(1, 5, 51, 70, 20)
	}, []string{"model", "overlap"}},
	"a permit alongside a reader": {func(h *builder) {
		h.holds(0, 0, 1, 60, 10).Read = true
		h.permit(2, 1, 5, 51, 70, 20)
	}, []string{"model", "overlap"}},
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
	"a process that overtakes a waiter for a permit": {func(h *builder) {
		h.permit(1, 0, 0, 1, 100, 10)
		h.permit(1, 1, 5, 201, 210, 30)
		h.permit(1, 2, 50, 101, 200, 20)
	}, []string{"order"}},
	"a goroutine that enters alongside one that has lost its lease": {
		afterLoss(60), []string{"local limit"},
	},
	"a goroutine that enters after one that has lost its lease": {afterLoss(40), nil},
	"a TryLock that gets no free permit": {func(h *builder) {
		h.Permits = 2
		h.permit(2, 0, 0, 1, 100, 10)
		h.tryLock(1, 50, 51).Limit = 2
	}, []string{"try lock"}},
	"a waiter that gets no free permit": {func(h *builder) {
		h.Permits = 2
		h.permit(2, 0, 0, 1, 900, 10)
		h.permit(2, 1, 5, 700, 710, 20)
	}, []string{"idle"}},
}

func TestPermitHistories(t *testing.T) { runCases(t, permitCases) }
