package main

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// A run is invalid if it has too few grants or faults, or never grants some lock kind.
func TestInvalid(t *testing.T) {
	r := &scenarioRun{scenario: &scenarios[1], plan: &plan{duration: 40 * time.Second}}
	kinds := map[string]int{mutex: 20, rwMutex: 20, keyed + checker.ReadSuffix: 20}
	for _, c := range []struct {
		grants, faults int
		kinds          map[string]int
		want           string
	}{
		{200, 2, kinds, ""},
		{199, 2, kinds, "199 grants, want at least 200"},
		{200, 1, kinds, "1 faults, want at least 2"},
		{200, 2, map[string]int{mutex: 60}, "no grant of a RWMutex"},
	} {
		v := &verdict{Report: &checker.Report{Grants: c.grants, Kinds: c.kinds}, Faults: c.faults}
		if got := r.invalid(v); got != c.want {
			t.Errorf("%d grants, %d faults: %q, want %q", c.grants, c.faults, got, c.want)
		}
	}
}

// A run with TLS is invalid unless idle connections were closed and a hold outlasted the TTL.
func TestInvalidWithTLS(t *testing.T) {
	r := &scenarioRun{
		scenario: &scenario{backend: tlsSingle, load: load{Permits: 1}}, plan: new(plan),
	}
	for _, c := range []struct {
		closed int
		held   time.Duration
		want   string
	}{
		{1, tlsTTL + 1, ""},
		{0, tlsTTL + 1, "no idle connection was closed"},
		{1, tlsTTL, "no hold outlasted the TTL"},
	} {
		r.closedIdle = c.closed
		o := &checker.Op{Granted: 1}
		o.Checked.At = o.Granted.Add(c.held)
		v := &verdict{
			Report:  &checker.Report{Kinds: map[string]int{semaphore: 1}},
			history: &checker.History{Ops: []*checker.Op{o}},
		}
		if got := r.invalid(v); got != c.want {
			t.Errorf("%d closed, held for %v: %q, want %q", c.closed, c.held, got, c.want)
		}
	}
}
