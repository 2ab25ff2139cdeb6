package sim

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/dev/chaos/sim/seededrt"
)

// TestStory runs the seed given by -seed, and prints what happened.
func TestStory(t *testing.T) {
	if *seed == 0 {
		t.Skip("needs -seed")
	}
	r := replay(t, *seed)
	t.Log("\n" + strings.Join(r.Story, "\n"))
	for _, v := range r.Violations {
		t.Errorf("%s, key %d: %s", v.Checker, v.Key, v.What)
	}
}

// replay runs a seed in a new process, and records its story.
func replay(t *testing.T, seed uint64) *Result {
	return runJob(t, job{From: seed, Step: 1, Most: 1, Narrate: true})[0]
}

func runJob(t *testing.T, j job) (results []*Result) {
	s := &Search{Program: program()}
	err := s.runWorker(t.Context(), j, func(r *Result) { results = append(results, r) })
	if err != nil || len(results) != j.Most {
		t.Fatalf("%d of %d seeds ran: %v", len(results), j.Most, err)
	}
	return results
}

// TestStory takes the same course as a search, whose worker has run other seeds before and records
// no story. The soak passes a fresh -seed, which is moved into each range.
func TestSeedsRepeat(t *testing.T) {
	needSoak(t)
	for kind, j := range map[string]job{
		"ordinary":  {Most: 25},
		"adversary": {Most: 25, From: FirstAdversary},
		"stale":     {Most: 8, From: FirstStale},
		"recovery":  {Most: 3, From: FirstRecovery},
		"crowd":     {Most: 4, From: 1000, Crowds: true},
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			j.From += max(*seed, 1)
			j.Step = 1
			for _, r := range runJob(t, j) {
				if replay(t, r.Seed).Digest != r.Digest {
					t.Errorf("seed %d took another course when it was replayed", r.Seed)
				}
				if slices.ContainsFunc(r.Violations, decided) {
					t.Error(r.details())
				}
			}
		})
	}
}

// The patches fit this version of Go, and the seed decides each kind of order.
func TestSeedsRepeatOrders(t *testing.T) {
	needSoak(t)
	overlay, err := seededrt.WriteOverlay(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(),
		"go", "test", "-count=1", "-vet=off", "-overlay", overlay, "./seededrt/testdata")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func needSoak(t *testing.T) {
	if !*soak {
		t.Skip("needs -soak")
	}
}
