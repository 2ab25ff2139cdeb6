package doctest

import (
	"context"
	"go/format"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

func fatalIf(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// read returns the text of a page.
func read(t *testing.T, page string) string {
	t.Helper()
	text, err := os.ReadFile(page)
	fatalIf(t, err)
	return string(text)
}

// find returns the first submatch of pattern in text.
func find(t *testing.T, text, pattern string) string {
	t.Helper()
	found := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if found == nil {
		t.Fatalf("no match for %s", pattern)
	}
	return found[1]
}

// A program is a Go program that is made from a page or an example.
type program struct {
	source string
	output string // what it should print
}

var (
	goBlock      = regexp.MustCompile("(?ms)^```go\n(.*?)^```$")
	testFunction = regexp.MustCompile(`(?m)^func Test`)
)

// goBlocks returns the Go code on a page: the blocks that are test files, and the others.
func goBlocks(t *testing.T, page string) (tests, snippets []string) {
	t.Helper()
	for _, block := range goBlock.FindAllStringSubmatch(read(t, page), -1) {
		if testFunction.MatchString(block[1]) {
			tests = append(tests, block[1])
		} else {
			snippets = append(snippets, block[1])
		}
	}
	return tests, snippets
}

// commandTimeout bounds one build or run of a program. It is long because the
// first build compiles all dependencies.
const commandTimeout = 4 * time.Minute

// build compiles p for the server at addr and returns the executable's path.
func (p program) build(t *testing.T, addr string) string {
	t.Helper()
	file := writeChecked(t, "main.go", strings.ReplaceAll(p.source, "localhost:6379", addr))
	binary := filepath.Join(filepath.Dir(file), "program.exe")
	run(t, "go", "build", "-ldflags=-w", "-o", binary, file)
	return binary
}

// writeChecked writes source to a temporary file with the given name, checks it with gofmt and
// go vet, and returns its path.
func writeChecked(t *testing.T, name, source string) string {
	t.Helper()
	formatted, err := format.Source([]byte(source))
	fatalIf(t, err)
	if string(formatted) != source {
		t.Errorf("not formatted with gofmt:\n%s", source)
	}
	file := filepath.Join(t.TempDir(), name)
	fatalIf(t, os.WriteFile(file, formatted, 0o600))
	run(t, "go", "vet", file)
	return file
}

// run returns a command's standard output, and fails the test if the command fails.
func run(t *testing.T, command string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, command, args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, stderr.String())
	}
	return string(out)
}
