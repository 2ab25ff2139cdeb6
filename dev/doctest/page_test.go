package doctest

import (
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

// A program is a Go program on a page.
type program struct {
	name   string // page name and position on the page, counting from 1
	source string
	output string // expected output, from the trailing Output comment
}

var (
	goBlock       = regexp.MustCompile("(?ms)^```go\n(.*?)^```$")
	outputComment = regexp.MustCompile(`(?ms)^// Output:[ \n](.*)\z`)
	testFunction  = regexp.MustCompile(`(?m)^func Test`)
)

// programs returns the programs on a page. It fails the test if a Go code block
// is neither a test file nor a complete program with an Output comment.
func programs(t *testing.T, page string) []program {
	t.Helper()
	var all []program
	for i, block := range goBlock.FindAllStringSubmatch(read(t, page), -1) {
		if testFunction.MatchString(block[1]) {
			continue
		}
		name := fmt.Sprint(filepath.Base(page), " ", i+1)
		p := program{name: name, source: block[1]}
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

// testFiles returns the Go code blocks on a page that declare tests.
func testFiles(t *testing.T, page string) (all []string) {
	t.Helper()
	for _, block := range goBlock.FindAllStringSubmatch(read(t, page), -1) {
		if testFunction.MatchString(block[1]) {
			all = append(all, block[1])
		}
	}
	if len(all) == 0 {
		t.Errorf("no test found on %s", page)
	}
	return all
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
