package main

import (
	"slices"
	"testing"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

func (v *verdict) checkers() (names []string) {
	for _, x := range v.Violations {
		names = append(names, x.Checker)
	}
	return names
}

// Two writers read a counter and then both write it. The store rejects the lower
// token, so an update is lost only if their tokens are equal.
func TestFencingChecker(t *testing.T) {
	for _, c := range []struct {
		second int64
		calm   bool
		want   []string
	}{
		{second: 2},
		{second: 2, calm: true, want: []string{"fencing"}},
		{second: 1, want: []string{"fencing"}},
	} {
		s, v := newStore(1), &verdict{Report: new(checker.Report)}
		for _, step := range []func(Access, *Values) error{s.Get, s.SetFenced} {
			for _, token := range []int64{1, c.second} {
				_ = step(Access{Token: token, Value: 1}, new(Values)) // the store counts refusals
			}
		}
		v.checkStore(s, c.calm)
		if !slices.Equal(v.checkers(), c.want) {
			t.Errorf("%+v: found %v", c, v.Violations)
		}
	}
}

// With WithReplicas, the new master must have every lease that was held.
func TestDurableChecker(t *testing.T) {
	held := &checker.Op{ID: "held", Granted: 1, Checked: checker.LeaseCheck{Deadline: 9}}
	for _, c := range []struct {
		replicas int
		kept     bool
		want     []string
	}{
		{replicas: 0},
		{replicas: 1, kept: true},
		{replicas: 1, want: []string{"durable"}},
	} {
		v := &verdict{Report: new(checker.Report),
			history: &checker.History{Ops: []*checker.Op{held}}}
		v.checkFailovers([]failover{{
			killed: 2, inspected: 3, keys: map[int]bool{0: true},
			ids: map[string]bool{"held": c.kept},
		}}, c.replicas)
		if !slices.Equal(v.checkers(), c.want) {
			t.Errorf("%+v: found %v", c, v.Violations)
		}
	}
}

// Goroutines and IDs leaked by a worker are violations.
func TestWorkersChecker(t *testing.T) {
	ws := new(workers)
	for _, left := range []*leaks{{}, {Goroutines: "a stack"}, {IDs: 1}} {
		ws.recordLeaks(&workerProcess{left: left})
	}
	if found := ws.violations(); len(found) != 2 {
		t.Errorf("found %v, want 2 violations", found)
	}
}

func TestKeptChecker(t *testing.T) {
	v := &verdict{Report: new(checker.Report),
		history: &checker.History{Ops: []*checker.Op{{Granted: 1}, {Granted: 1, Lost: 2}}}}
	v.checkLeasesKept()
	if !slices.Equal(v.checkers(), []string{"kept"}) {
		t.Errorf("found %v, want one lost lease", v.Violations)
	}
}
