package checker

import (
	"testing"
	"time"
)

// A hand-off may take 34 ms. The holder's release is confirmed at 101 ms, and the next holder
// has queued at 6 ms. Another waiter gives up, and its release is confirmed in between.
func TestHandOffToAWaiterThatGivesUp(t *testing.T) {
	passesOn := func(called, released, granted int, outcome Outcome) func(*builder) {
		return func(h *builder) {
			h.LinkDelay = 3 * time.Millisecond
			h.holds(0, 0, 1, 100, 1)
			gone := &Op{Process: 2, Slot: 2, ID: "2:gone"}
			h.request(gone, Acquire, called, No).Queues = true
			h.request(gone, Release, released-1, outcome)
			h.holds(1, 5, granted, 300, 3)
		}
	}
	slow := []string{"hand-off"}
	runCases(t, map[string]testCase{
		"two hand-offs in time":       {passesOn(2, 135, 169, Yes), nil},
		"the first is too slow":       {passesOn(2, 136, 169, Yes), slow},
		"the second is too slow":      {passesOn(2, 135, 170, Yes), slow},
		"the waiter came later":       {passesOn(7, 135, 169, Yes), slow},
		"the waiter was not given it": {passesOn(2, 135, 169, No), slow},
	})
}
