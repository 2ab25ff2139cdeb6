package main

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/dev/chaos/sim"
)

func failedSearch() *sim.Totals {
	return &sim.Totals{Runs: 9, Failed: []*sim.Result{{
		Seed: 7, Story: []string{"p0 locks", "p1 locks"},
		Violations: []checker.Violation{
			{Checker: "overlap", Key: 1, What: "two holders:\np0 and p1"},
			{Checker: "tokens", Key: 2, What: "5 after 6"},
		},
	}, {
		Seed: 8, Story: []string{"p2 waits"}, Smallest: sim.NewPlan(8),
		Violations: []checker.Violation{{Checker: "idle", What: strings.Repeat("x", 200)}},
	}}}
}

func TestFailedSeedsGetALineAndAFile(t *testing.T) {
	keep := filepath.Join(t.TempDir(), "violations")
	var out strings.Builder
	if err := reportSearch(failedSearch(), keep, &out); err == nil {
		t.Error("the search passed")
	}
	want := "\nseed 7: overlap, key 1: two holders: ... (in all: overlap 1, tokens 1)\n" +
		"seed 8: idle, key 0: " + strings.Repeat("x", 120) + " ...\n" +
		"their violations and stories are in " + keep + "/seed-*.txt\n"
	if !strings.HasSuffix(out.String(), want) {
		t.Errorf("printed\n%s\nwant it to end with%s", &out, want)
	}
	for name, want := range map[string]string{
		"seed-7.txt": "seed 7: overlap, key 1: two holders:\np0 and p1\n" +
			"seed 7: tokens, key 2: 5 after 6\n" +
			"to replay: go test ./sim -run Story -v -seed 7\np0 locks\np1 locks\n",
		"seed-8.txt": "seed 8: idle, key 0: " + strings.Repeat("x", 200) + "\n" +
			"to replay: go test ./sim -run Story -v -seed 8\n" +
			fmt.Sprintf("smallest failing plan: %v\np2 waits\n", sim.NewPlan(8)),
	} {
		if got, err := os.ReadFile(filepath.Join(keep, name)); string(got) != want {
			t.Errorf("%s has %q, %v; want %q", name, got, err, want)
		}
	}
}

// The soak passes seeds of 32 bits for every kind of run.
func TestFreshSeedsAreOfTheChosenKind(t *testing.T) {
	for _, o := range []options{
		{}, {crowds: true}, {adversary: true}, {stale: true}, {recovery: true},
	} {
		for _, o.seed = range []uint64{0, math.MaxUint32} {
			p := sim.NewPlan(o.firstSeed())
			if p.Stale != o.stale || (p.Attack != nil) != o.adversary ||
				(p.Disturbance != nil) != o.recovery {
				t.Errorf("%+v starts with %v", o, p)
			}
		}
	}
}
