package sim

import (
	"strconv"
	"testing"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

func TestOnlyFailedReplaysAreSaved(t *testing.T) {
	for failing, want := range map[int]string{
		1: "1", 10: "10", 11: "no story: the seed passed when it was replayed",
	} {
		replays := 0
		got := failingStory(func() *Outcome {
			replays++
			o := &Outcome{Report: new(checker.Report), Story: []string{strconv.Itoa(replays)}}
			if replays == failing {
				o.Report.Violations = []checker.Violation{{Checker: "overlap"}}
			}
			return o
		})
		if len(got) != 1 || got[0] != want {
			t.Errorf("replay %d fails: story %q, want %q", failing, got, want)
		}
	}
}
