package main

import (
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

// selectIn writes files to a new module, and returns its selected tests.
func selectIn(t *testing.T, files map[string]string) []*test {
	t.Helper()
	module := fstest.MapFS{"go.mod": {Data: []byte("module m\n")}}
	for name, text := range files {
		module[name] = &fstest.MapFile{Data: []byte("package p\n" + text)}
	}
	root := t.TempDir()
	if err := os.CopyFS(root, module); err != nil {
		t.Fatal(err)
	}
	tests, err := selectTests(t.Context(), root)
	if err != nil {
		t.Fatal(err)
	}
	return tests
}

func TestSelection(t *testing.T) {
	var got []string
	for _, selected := range selectIn(t, map[string]string{
		"internal/quorum/a_test.go": "func TestMain() {}; func TestAny() {}",
		"a_test.go": `
			func TestDirect() { link.Thaw() }
			func TestIndirect() { r.helper() }
			func TestFrozen() { link.Freeze(); recurse() } // no Thaw`,
		"b_test.go": `
			var table = []func(){s.Resume}
			func (rig) helper() { table[0]() }
			func recurse() { recurse() }`,
	}) {
		got = append(got, selected.pkg+" "+selected.name)
	}
	want := []string{". TestDirect", ". TestIndirect", "./internal/quorum TestAny"}
	if !slices.Equal(got, want) {
		t.Errorf("selected %q, want %q", got, want)
	}
}

func TestFailuresSayHowToReplay(t *testing.T) {
	t.Setenv(serverVar, "")
	tests := selectIn(t, map[string]string{"internal/quorum/a_test.go": `
		import ("os"; "runtime"; "testing")
		func TestSkipped(t *testing.T) { t.Skip() }
		func TestFlaky(t *testing.T) {
			if runtime.GOMAXPROCS(0) == 4 { t.Error("wrong order") }
		}
		func TestOnRedis(t *testing.T) {
			t.Run("part", func(t *testing.T) {
				if os.Getenv("WARLOCK_REDIS_SERVER") == "" { t.Skip() }
				panic("crashed")
			})
		}`})
	if err := build(t.Context(), tests, t.TempDir()); err != nil {
		t.Fatal(err)
	}
	repeat(t.Context(), tests, time.Now().Add(time.Hour))
	var out strings.Builder
	err := report(&out, tests)
	if err == nil {
		t.Fatal("the search passed")
	}
	for _, want := range []string{
		"wrong order", "panic: crashed", "2 tests failed, 1 more did not run",
		"\tWARLOCK_LONG_TESTS=1 WARLOCK_FRESH_JITTER=1 " +
			"go test ./internal/quorum -run '^TestFlaky$' -cpu 4 -count ",
		"\tWARLOCK_REDIS_SERVER='redis-server' WARLOCK_LONG_TESTS=1 WARLOCK_FRESH_JITTER=1 " +
			"go test ./internal/quorum -run '^TestOnRedis$'",
	} {
		if got := out.String() + err.Error(); !strings.Contains(got, want) {
			t.Errorf("the report lacks %q:\n%s", want, got)
		}
	}
}

func TestSearchWithoutRunsFails(t *testing.T) {
	tests := []*test{{name: "TestAny"}}
	repeat(t.Context(), tests, time.Now())
	if err := report(io.Discard, tests); err == nil || !strings.Contains(err.Error(), "no test ran") {
		t.Errorf("error %v, want that no test ran", err)
	}
}
