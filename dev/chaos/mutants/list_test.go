package main

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	lua "github.com/yuin/gopher-lua/parse"
)

// Building the mutants takes minutes, so the soak does that. This test finds those that a change to
// the library or to its tests has left behind.
func TestMutantsAreCurrent(t *testing.T) {
	root, err := libraryDir(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range mutants {
		edited, err := m.apply(os.DirFS(root))
		for name, text := range edited {
			if filepath.Ext(name) == ".lua" && err == nil {
				_, err = lua.Parse(bytes.NewReader(text), name) // any test would kill a syntax error
			}
		}
		if err != nil {
			t.Errorf("mutant %q: %v", m.name, err)
		}
		files, _ := filepath.Glob(filepath.Join(root, m.killer.dir, "*_test.go")) // a valid pattern
		declaresKiller := func(file string) bool {
			text, err := os.ReadFile(file)
			return err == nil && bytes.Contains(text, []byte("\nfunc "+m.killer.name+"("))
		}
		if !slices.ContainsFunc(files, declaresKiller) {
			t.Errorf("mutant %q: %s has no %s", m.name, m.killer.dir, m.killer.name)
		}
	}
}
