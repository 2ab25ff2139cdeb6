package main

import (
	"fmt"
	"testing"
	"testing/fstest"
)

var sampleLibrary = fstest.MapFS{
	"p/a.go":            {Data: []byte("first both")},
	"p/b.go":            {Data: []byte("second both twice twice")},
	"p/a_test.go":       {Data: []byte("first tested")},
	"p/lua/a.lua":       {Data: []byte("first line")},
	"p/lua/voter/a.lua": {Data: []byte("first line")},
}

func TestApplyFindsTheFile(t *testing.T) {
	for _, c := range []struct {
		edits      []edit
		file, want string
	}{
		{[]edit{{"p", "first", "x"}}, "p/a.go", "x both"},
		{[]edit{{"p", "second", "x"}}, "p/b.go", "x both twice twice"},
		{[]edit{{"p/lua", "first", "x"}, {"p/lua", "line", "y"}}, "p/lua/a.lua", "x y"},
	} {
		m := mutant{edits: c.edits}
		got, err := m.apply(sampleLibrary)
		if err != nil || len(got) != 1 || string(got[c.file]) != c.want {
			t.Errorf("%q: got %q, %v; want %q in %s", c.edits, got, err, c.want, c.file)
		}
	}
}

func TestApplyNeedsOneOccurrence(t *testing.T) {
	for old, want := range map[string]string{
		"both":    `"both" occurs 2 times, want once: p/a.go, p/b.go`,
		"twice":   `"twice" occurs 2 times, want once: p/b.go`,
		"missing": `"missing" does not occur in p`,
		"tested":  `"tested" does not occur in p`,
	} {
		m := mutant{edits: []edit{{"p", old, "x"}}}
		if _, err := m.apply(sampleLibrary); fmt.Sprint(err) != want {
			t.Errorf("got error %v, want %s", err, want)
		}
	}
}
