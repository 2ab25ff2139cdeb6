package redistest_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestSampleFor(t *testing.T) {
	two, three := map[string]int{"a": 0, "b": 0}, map[string]int{"1": 0, "2": 0, "3": 0}
	for _, c := range []struct {
		all, long     string
		rows, columns map[string]int
		want          string
	}{
		{rows: two, columns: three, want: "a1 a3 b2"},
		{rows: three, columns: two, want: "1a 2b 3a"},
		{all: "1", rows: two, columns: two, want: "aa ab ba bb"},
		{long: "1", rows: two, columns: two, want: "aa ab ba bb"},
	} {
		t.Setenv("WARLOCK_ALL_CASES", c.all)
		t.Setenv("WARLOCK_LONG_TESTS", c.long)
		cells := make(map[string]bool)
		for row := range c.rows {
			for column := range redistest.SampleFor(row, c.rows, c.columns) {
				cells[row+column] = true
			}
		}
		if got := strings.Join(slices.Sorted(maps.Keys(cells)), " "); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

// .ci/release would stay green if it lost cases.
func TestOnlyAPlainRunLeavesCasesOut(t *testing.T) {
	t.Setenv("WARLOCK_LONG_TESTS", "")
	for all, want := range map[string][]string{"": {"first"}, "1": {"first", "second", "variant"}} {
		t.Setenv("WARLOCK_ALL_CASES", all)
		got := redistest.SampleFirst("first", "second")
		t.Run("variant", func(t *testing.T) {
			redistest.SkipUnlessAllCases(t)
			got = append(got, "variant")
		})
		if !slices.Equal(got, want) {
			t.Errorf("with WARLOCK_ALL_CASES=%s, %v ran, want %v", all, got, want)
		}
	}
}
