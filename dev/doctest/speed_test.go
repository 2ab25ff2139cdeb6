package doctest

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// Each figure in the README's speed tables is the benchmark's result for the case that its row
// names, and is bold exactly if it wins by more than the noise.
func TestSpeedTables(t *testing.T) {
	results := benchmarkResults(t)
	section := find(t, read(t, root+"README.md"), `(?s)\n## Speed\n(.*?)\n## `)
	tables := regexp.MustCompile(`(?m)(^\|.*\n)+`).FindAllString(section, -1)
	if len(tables) == 0 {
		t.Fatal("the README has no speed table")
	}
	for _, table := range tables {
		rows := strings.Split(strings.TrimSpace(table), "\n")
		libraries := cells(rows[0])[2:]
		for _, row := range rows[2:] {
			c := cells(row)
			name, figures := c[1], c[2:]
			for i, library := range libraries {
				want := results[name][library].figure
				if wins(results[name], library, libraries) {
					want = "**" + want + "**"
				}
				if got := strings.ReplaceAll(figures[i], ",", ""); got != want {
					t.Errorf("case %s, %s: the README says %s, want %q", name, library, got, want)
				}
			}
		}
	}
}

// A result is one library's row in a case of the benchmark.
type result struct {
	figure    string
	low, high float64 // quartiles of warlock's speedup: the lower, the faster this library
}

// benchmarkResults returns the published results that have a speedup, by case and library.
func benchmarkResults(t *testing.T) map[string]map[string]result {
	t.Helper()
	results := make(map[string]map[string]result)
	for row := range strings.Lines(read(t, root+"dev/bench/README.md")) {
		c := cells(row)
		if len(c) < 4 {
			continue
		}
		r := result{figure: strings.TrimSuffix(c[2], "/s")}
		var median float64
		if _, err := fmt.Sscanf(c[3], "%f (%f–%f)", &median, &r.low, &r.high); err != nil {
			continue
		}
		if results[c[0]] == nil {
			results[c[0]] = make(map[string]result)
		}
		results[c[0]][c[1]] = r
	}
	return results
}

// wins reports whether the quartiles of library are ahead of those of all other libraries.
func wins(results map[string]result, library string, libraries []string) bool {
	for _, other := range libraries {
		if other != library && results[library].high > results[other].low {
			return false
		}
	}
	return true
}

// cells returns the cells of a table's row.
func cells(row string) (all []string) {
	for cell := range strings.SplitSeq(strings.Trim(row, "|\n"), "|") {
		all = append(all, strings.TrimSpace(cell))
	}
	return all
}
