package main

import (
	"io"
	"os"
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

// buildModule writes files to a new module, and builds its tests.
func buildModule(t *testing.T, files map[string]string) []*test {
	t.Helper()
	module := fstest.MapFS{"go.mod": {Data: []byte("module m\ngo 1.22\n")}}
	for name, text := range files {
		module[name] = &fstest.MapFile{Data: []byte("package p\n" + text)}
	}
	root := t.TempDir()
	if err := os.CopyFS(root, module); err != nil {
		t.Fatal(err)
	}
	tests, err := buildTests(t.Context(), root, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return tests
}

func TestStallsPrecedeLocks(t *testing.T) {
	const source = "\tq.node.mu.Lock()\n\tdefer q.node.mu.Unlock()\n\t// mu.Lock()\n"
	if got, want := string(addStalls([]byte(source))), "stallAtRandom();"+source; got != want {
		t.Errorf("addStalls = %q, want %q", got, want)
	}
}

func TestFailuresSayHowToReplay(t *testing.T) {
	t.Setenv(serverVar, "")
	tests := buildModule(t, map[string]string{"a.go": "", "a_test.go": `
		import ("os"; "runtime"; "testing")
		func TestSkipped(t *testing.T) { t.Skip() }
		func TestFlaky(t *testing.T) {
			stallAtRandom() // compiles only with the overlay
			if runtime.GOMAXPROCS(0) == 4 { t.Error("wrong order") }
		}
		func TestOnRedis(t *testing.T) {
			t.Run("part", func(t *testing.T) {
				if os.Getenv("WARLOCK_REDIS_SERVER") == "" { t.Skip() }
				panic("crashed")
			})
		}`})
	repeat(t.Context(), tests, time.Now().Add(time.Hour))
	var out strings.Builder
	err := report(&out, tests)
	if err == nil {
		t.Fatal("the search passed")
	}
	for _, want := range []string{
		"wrong order", "panic: crashed", "2 tests failed, 1 more did not run",
		"\tgo run ./repeats -run '^TestFlaky$'",
		"\tWARLOCK_REDIS_SERVER='redis-server' go run ./repeats -run '^TestOnRedis$'",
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
