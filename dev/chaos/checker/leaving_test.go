package checker

import (
	"testing"
	"time"
)

// overtakenAt adds a waiter that calls at 100 with that patience, and a later one that
// gets the lock just before it.
func overtakenAt(granted int, patience time.Duration) func(*builder) {
	return func(h *builder) {
		h.holds(0, 0, 1, granted-1, 10)
		h.holds(1, 100, granted+2, granted+3, 20).Patience = patience
		h.holds(2, 105, granted, granted+1, 15)
	}
}

// inheritsAt adds a call without a limit that inherits a place which would have ended at 500. The
// place is passed over at 490.
func inheritsAt(called int) func(*builder) {
	return func(h *builder) {
		h.holds(0, 0, 1, 489, 10)
		h.holds(1, 100, 600, 601, 20).Called = at(called)
		h.holds(2, 105, 490, 599, 15)
		h.Ops = append(h.Ops, &Op{
			Process: 1, Slot: 1, Number: len(h.Ops), Kind: "Mutex", GaveUp: true,
			Called: at(100), Refused: at(500), Patience: 400 * time.Millisecond,
		})
	}
}

// inheritsAfter is like inheritsAt, for a call at 50 that locks two keys. The place is for one of
// them, and the other is held until freed.
func inheritsAfter(placeKey, otherKey, freed int) func(*builder) {
	return func(h *builder) {
		inheritsAt(50)(h)
		ops, requests := len(h.Ops), len(h.Requests)
		h.holds(3, 0, 1, freed, 10)
		h.holds(1, 50, 600, 601, 20).Multi = true
		h.Ops[1].Multi = true
		moveTo(placeKey, h.Ops[:ops], h.Requests[:requests])
		moveTo(otherKey, h.Ops[ops:], h.Requests[requests:])
	}
}

// withLimits is build with leases that are not renewed for ever, which may be awaited out of order.
func withLimits(build func(*builder)) func(*builder) {
	return func(h *builder) {
		build(h)
		h.Ops[1].Limited = true
	}
}

// keptFor is build with a minimum hold for the holder of the other key.
func keptFor(minHold time.Duration, build func(*builder)) func(*builder) {
	return func(h *builder) {
		build(h)
		h.Processes[3].MinHold = minHold
	}
}

func moveTo(key int, ops []*Op, requests []*Request) {
	for _, o := range ops {
		o.Key = key
	}
	for _, q := range requests {
		q.Key = key
	}
}

func TestLeavingHistories(t *testing.T) {
	const ms = time.Millisecond
	order := []string{"order"}
	runCases(t, map[string]testCase{
		"within the margin":           {overtakenAt(465, 400*ms), nil},
		"before the margin":           {overtakenAt(464, 400*ms), order},
		"in a short wait's margin":    {overtakenAt(130, 40*ms), nil},
		"before a short wait's":       {overtakenAt(129, 40*ms), order},
		"without a limit":             {overtakenAt(495, 0), order},
		"an heir that comes too late": {inheritsAt(495), nil},
		"an heir that comes in time":  {inheritsAt(400), order},

		"an earlier key delays the heir": {inheritsAfter(1, 0, 489), nil},
		"that key is free in time":       {inheritsAfter(1, 0, 400), order},
		"a later key delays no heir":     {inheritsAfter(0, 1, 489), order},
		"unless its leases are limited":  {withLimits(inheritsAfter(0, 1, 489)), nil},
		"a minimum hold delays the heir": {keptFor(488*ms, inheritsAfter(1, 0, 400)), nil},
	})
}
