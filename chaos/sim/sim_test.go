package sim

import (
	"flag"
	"os"
	"strings"
	"testing"
	"testing/synctest"
)

// seed, given to go test behind -args or after the package, tells the story of
// one seed.
var seed = flag.Uint64("seed", 0, "the seed of the only run of TestSim; 0: the fixed seeds")

var soak = flag.Bool("soak", false, "also run the tests that depend on chance")

func TestMain(m *testing.M) {
	IfWorker()
	flag.Parse()
	os.Exit(m.Run())
}

// The library keeps its promises in a fixed range of seeds. With -seed it is one
// run, which -v prints.
func TestSim(t *testing.T) {
	if *seed != 0 {
		tell(t, NewPlan(*seed))
		return
	}
	const seeds = 150
	search := &Search{Program: os.Args[0], From: 1, Most: seeds, Failures: 1, Shrinks: 1}
	total, err := search.Run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	total.Print(&text)
	t.Log("\n" + text.String())
	if err := total.Err(); err != nil {
		t.Error(err)
	}
	if total.Runs != seeds {
		t.Errorf("%d of %d seeds ran", total.Runs, seeds)
	}
}

// Most seeds give the same run each time. Which ones do not is up to Go's
// scheduler, so .ci/soak runs this test and .ci/run does not.
func TestSeedsRepeat(t *testing.T) {
	if !*soak {
		t.Skip("depends on chance: run it with -soak")
	}
	total, err := (&Search{Program: os.Args[0], From: 1, Most: 80, Again: 20}).Run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if total.Again == 0 || len(total.Differ) > 1+total.Again/10 {
		t.Errorf("the seeds %v of %d were another run the second time", total.Differ, total.Again)
	}
}

// Seeds in which defects of the library showed do not fail any more. With the
// mutant "a replica says no", the first two do: if plans change, a search with
// that mutant finds others. The third failed when an unlock of a reader could end
// the lease of another. The next three fail with the mutant "a hand-off by a
// minority is kept", and the last two with "the claim of a try polls for a permit".
func TestSeedsThatFailed(t *testing.T) {
	for _, seed := range []uint64{1301, 1664, 20265409, 422, 1208, 1245, 1063, 1798} {
		total, err := (&Search{Program: os.Args[0], From: seed, Most: 1}).Run(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if total.Runs != 1 || len(total.Failed) > 0 {
			var text strings.Builder
			total.Print(&text)
			t.Errorf("seed %d:\n%s", seed, text.String())
		}
	}
}

// tell runs a plan, and tells its story.
func tell(t *testing.T, p *Plan) {
	prepare()
	synctest.Test(t, func(t *testing.T) {
		o := Run(p, true)
		t.Log("\n" + strings.Join(o.Story, "\n"))
		for _, v := range o.Report.Violations {
			t.Errorf("%s, key %d: %s", v.Judge, v.Key, v.What)
		}
	})
}
