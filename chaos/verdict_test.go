package main

import (
	"slices"
	"testing"

	"github.com/warlock-go/warlock/chaos/judge"
)

func (v *verdict) judges() (names []string) {
	for _, x := range v.Violations {
		names = append(names, x.Judge)
	}
	return names
}

// Two writers read a counter and then both write it. The store refuses the lower token, so only
// writers with the same token lose an update.
func TestFencingJudge(t *testing.T) {
	for _, c := range []struct {
		second int64
		calm   bool
		want   []string
	}{
		{second: 2},
		{second: 2, calm: true, want: []string{"fencing"}},
		{second: 1, want: []string{"fencing"}},
	} {
		s, v := newStore(1), &verdict{Report: new(judge.Report)}
		for _, step := range []func(Access, *Values) error{s.Get, s.SetFenced} {
			for _, token := range []int64{1, c.second} {
				_ = step(Access{Token: token, Value: 1}, new(Values)) // the store counts refusals
			}
		}
		if v.judgeStore(s, c.calm); !slices.Equal(v.judges(), c.want) {
			t.Errorf("%+v: found %v", c, v.Violations)
		}
	}
}

// With WithReplicas, the successor of a master must have each lease that was held.
func TestDurableJudge(t *testing.T) {
	held := &judge.Op{ID: "held", Granted: 1, Checked: judge.LeaseCheck{Deadline: 9}}
	for _, c := range []struct {
		replicas int
		kept     bool
		want     []string
	}{
		{replicas: 0},
		{replicas: 1, kept: true},
		{replicas: 1, want: []string{"durable"}},
	} {
		v := &verdict{Report: new(judge.Report), history: &judge.History{Ops: []*judge.Op{held}}}
		v.judgeSuccessions([]succession{{
			killed: 2, looked: 3, keys: map[int]bool{0: true}, ids: map[string]bool{"held": c.kept},
		}}, c.replicas)
		if !slices.Equal(v.judges(), c.want) {
			t.Errorf("%+v: found %v", c, v.Violations)
		}
	}
}

// Goroutines and IDs that a worker leaves behind are violations.
func TestWorkersJudge(t *testing.T) {
	ws := new(workers)
	for _, left := range []*leftovers{{}, {Goroutines: "a stack"}, {IDs: 1}} {
		ws.noteLeftovers(&workerProcess{left: left})
	}
	if found := ws.violations(); len(found) != 2 {
		t.Errorf("found %v, want 2 violations", found)
	}
}
