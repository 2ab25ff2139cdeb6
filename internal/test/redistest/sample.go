package redistest

import (
	"maps"
	"os"
	"slices"
	"testing"
)

const allCasesVariable = "WARLOCK_ALL_CASES"

// AllCases reports whether to run every case of a large table, as .ci/release and the soak do.
// A plain "go test" runs a fixed sample. Use it only to leave cases out, never to change one, so
// that they also run whatever a plain run does.
func AllCases() bool { return Long() || os.Getenv(allCasesVariable) == "1" }

// SkipUnlessAllCases skips a costly variant of another test, unless AllCases is true.
func SkipUnlessAllCases(t *testing.T) {
	t.Helper()
	if !AllCases() {
		t.Skip("not in the sample: set " + allCasesVariable + "=1")
	}
}

// Sample returns the named cases, or all if AllCases is true.
func Sample[V any](cases map[string]V, names ...string) map[string]V {
	sample := make(map[string]V)
	for _, name := range names {
		c, ok := cases[name]
		if !ok {
			panic("redistest: no case is named " + name)
		}
		sample[name] = c
	}
	if AllCases() {
		return cases
	}
	return sample
}

// SampleFirst returns the first case, or all if AllCases is true.
func SampleFirst[V any](cases ...V) []V {
	if AllCases() {
		return cases
	}
	return cases[:1]
}

// SampleFor returns the columns to test in one row of a table, or all if AllCases is true. The
// sample is the table's diagonal, which has each row and each column at least once.
func SampleFor[R, C any](row string, rows map[string]R, columns map[string]C) map[string]C {
	all := slices.Sorted(maps.Keys(columns))
	var names []string
	first := slices.Index(slices.Sorted(maps.Keys(rows)), row)
	for i := first; i < max(len(rows), len(all)); i += len(rows) {
		names = append(names, all[i%len(all)])
	}
	return Sample(columns, names...)
}
