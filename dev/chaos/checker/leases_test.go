package checker

import "testing"

// Two holds begin at one instant, and one of them takes no time. Their tokens say which was first.
func TestOverlapAtOneInstant(t *testing.T) {
	hold := func(token int64, end Instant) *Op {
		checks := []LeaseCheck{{At: 10}, {At: end}}
		return &Op{Granted: 10, Token: token, Checks: checks, Checked: checks[1]}
	}
	for brief, want := range map[int64]int{1: 0, 3: 1} {
		ops := []*Op{hold(2, 20), hold(brief, 10)}
		found, _ := checkOverlap(&History{Keys: []string{"k"}, Ops: ops})
		if len(found) != want {
			t.Errorf("a brief hold with token %d beside token 2: found %v", brief, found)
		}
	}
}
