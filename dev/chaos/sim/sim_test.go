package sim

import (
	"flag"
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/warlock-go/warlock/dev/chaos/sim/fixed"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

var seed = flag.Uint64("seed", 0, "the seed that TestStory runs")

var soak = flag.Bool("soak", false, "also run the nondeterministic tests")

func TestMain(m *testing.M) {
	IfWorker()
	flag.Parse()
	os.Exit(m.Run())
}

// The library keeps its guarantees for the fixed seeds. Each seed runs in its own
// process, so that it does not depend on earlier seeds.
func TestSeeds(t *testing.T) {
	for _, seed := range fixed.Seeds() {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			total, err := (&Search{Program: os.Args[0], From: seed, Most: 1}).Run(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range total.Failed {
				t.Error(r.details())
			}
			if total.Runs != 1 || len(total.Undecided) > 0 {
				var text strings.Builder
				total.Print(&text)
				t.Errorf("%s\nto replay: %s", &text, replayCommand(seed))
			}
		})
	}
}

// Reading a Lock's ID prevents its hand-off, so the simulation must not always do so.
func TestAcquireHandsOff(t *testing.T) {
	total, err := (&Search{Program: os.Args[0], From: 2990, Most: 1}).Run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if total.HandOffs == 0 {
		t.Error("no call of Acquire was handed the lock")
	}
}

// TestStory runs the seed given by -seed, and prints what happened.
func TestStory(t *testing.T) {
	if *seed == 0 {
		t.Skip("needs -seed")
	}
	prepare()
	redistest.AllowPoolWaits(t) // with -count, each run has its own bubble
	synctest.Test(t, func(t *testing.T) {
		o := Run(NewPlan(*seed), true)
		t.Log("\n" + strings.Join(o.Story, "\n"))
		for _, v := range o.Report.Violations {
			t.Errorf("%s, key %d: %s", v.Checker, v.Key, v.What)
		}
	})
}

// Most seeds give the same run every time. The exceptions depend on Go's
// scheduler, so this test runs in .ci/soak but not in .ci/run.
func TestSeedsRepeat(t *testing.T) {
	needSoak(t)
	total, err := (&Search{Program: os.Args[0], From: 1, Most: 80, Again: 20}).Run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if total.Again == 0 || len(total.Differ) > 1+total.Again/10 {
		t.Errorf("seeds %v, of %d, differed on the second run", total.Differ, total.Again)
	}
}

func needSoak(t *testing.T) {
	if !*soak {
		t.Skip("nondeterministic: run it with -soak")
	}
}
