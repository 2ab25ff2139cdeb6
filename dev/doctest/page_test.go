package doctest

import (
	"bytes"
	"context"
	"fmt"
	"go/format"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// A program is a Go program on a page.
type program struct {
	name   string // page name and position on the page, counting from 1
	source string
	output string // expected output, from the trailing Output comment
}

var (
	goBlock       = regexp.MustCompile("(?ms)^```go\n(.*?)^```$")
	outputComment = regexp.MustCompile(`(?ms)^// Output:[ \n](.*)\z`)
)

// programs returns the programs on a page. It fails the test if a Go code block
// is not a complete program with an Output comment.
func programs(t *testing.T, page string) []program {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	var all []program
	for i, block := range goBlock.FindAllSubmatch(text, -1) {
		name := fmt.Sprint(filepath.Base(page), " ", i+1)
		p := program{name: name, source: string(block[1])}
		output := outputComment.FindStringSubmatch(p.source)
		if !strings.HasPrefix(p.source, "package main\n") || output == nil {
			t.Errorf("%s is not a program ending in an Output comment:\n%s", p.name, p.source)
			continue
		}
		p.output = regexp.MustCompile(`(?m)^// ?`).ReplaceAllString(output[1], "")
		all = append(all, p)
	}
	if len(all) == 0 {
		t.Errorf("no program found on %s", page)
	}
	return all
}

// commandTimeout bounds one build or run of a program. It is long because the
// first build compiles all dependencies.
const commandTimeout = 4 * time.Minute

// build compiles p for the server at addr and returns the executable's path.
func (p program) build(t *testing.T, addr string) string {
	t.Helper()
	formatted, err := format.Source([]byte(p.source))
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(formatted, []byte(p.source)) {
		t.Errorf("not formatted with gofmt:\n%s", p.source)
	}
	dir := t.TempDir()
	file, binary := filepath.Join(dir, "main.go"), filepath.Join(dir, "program.exe")
	source := strings.ReplaceAll(p.source, "localhost:6379", addr)
	if err := os.WriteFile(file, []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, "go", "vet", file)
	run(t, "go", "build", "-ldflags=-w", "-o", binary, file)
	return binary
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
		t.Fatalf("%s: %v\n%s", cmd, err, stderr.String())
	}
	return string(out)
}
