package doctest

import (
	"fmt"
	"go/format"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// readmeTemplate wraps the README's snippets and declares the variables they use.
const readmeTemplate = `package main

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

func main() { _ = snippets() }

func snippets() error {
	var ctx context.Context
	var client *redis.Client
	var mu *warlock.Mutex
	var invoices *warlock.Keyed
	var pay func(ctx context.Context, id string) error
%s	return nil
}
`

func TestReadmeSnippetsCompile(t *testing.T) {
	blocks, declared := "", regexp.MustCompile(`(?m)^(\w+) :=`)
	snippets := goBlock.FindAllStringSubmatch(read(t, root+"README.md"), -1)
	for _, f := range snippets {
		blocks += "{\n" + f[1]
		for _, name := range declared.FindAllStringSubmatch(f[1], -1) {
			blocks += "_ = " + name[1] + "\n"
		}
		blocks += "}\n"
		if formatted, err := format.Source([]byte(f[1])); err != nil || string(formatted) != f[1] {
			t.Errorf("not formatted with gofmt (%v):\n%s", err, f[1])
		}
	}
	if len(snippets) < 2 {
		t.Fatalf("the README has only %d Go snippets", len(snippets))
	}
	file := filepath.Join(t.TempDir(), "main.go")
	fatalIf(t, os.WriteFile(file, fmt.Appendf(nil, readmeTemplate, blocks), 0o600))
	run(t, "go", "vet", file)
}

func TestGuideTests(t *testing.T) {
	for _, source := range testFiles(t, docs+"guide.md") {
		run(t, "go", "test", writeChecked(t, "guide_test.go", source))
	}
}

// billing is the database address in programs that need PostgreSQL. They are run
// by TestPostgreSQL.
const billing = "host=localhost dbname=billing"

// longTimeouts lengthens a program's TTLs and timeouts for the sake of slow machines.
var longTimeouts = strings.NewReplacer(
	"10*time.Second", "10*time.Minute", "50*time.Second", "50*time.Minute",
	"2*time.Second", "2*time.Minute", "250*time.Millisecond", "2*time.Minute")

// Each program runs against a fresh server.
func TestGuidePrograms(t *testing.T) {
	for _, p := range programs(t, docs+"guide.md") {
		if strings.Contains(p.source, billing) {
			continue
		}
		t.Run(p.name, func(t *testing.T) {
			p.source = longTimeouts.Replace(p.source)
			p.expectOutput(t, redistest.Start(t).Addr)
		})
	}
}

// expectOutput runs p against the server at addr and checks its output.
func (p program) expectOutput(t *testing.T, addr string) {
	t.Helper()
	printed := run(t, p.build(t, addr))
	if strings.TrimSpace(printed) != strings.TrimSpace(p.output) {
		t.Errorf("printed\n%s\nbut the page says\n%s", printed, p.output)
	}
}

// guideProgram returns the program in the guide that contains text.
func guideProgram(t *testing.T, text string) program {
	t.Helper()
	all := programs(t, docs+"guide.md")
	i := slices.IndexFunc(all, func(p program) bool { return strings.Contains(p.source, text) })
	if i < 0 {
		t.Fatalf("no program in the guide contains %q", text)
	}
	return all[i]
}

// The guide's timeout example also handles a busy lock and an outage.
func TestTimeoutProgram(t *testing.T) {
	s := redistest.Start(t)
	binary := guideProgram(t, "ErrUnavailable").build(t, s.Addr)
	s.Do("SET", "lock:report", "somebody", "NX", "PX", time.Hour.Milliseconds())
	expectPrefix(t, run(t, binary), "the lock is busy: ")
	s.Kill()
	expectPrefix(t, run(t, binary), "Redis is unavailable: ")
}

func expectPrefix(t *testing.T, printed, prefix string) {
	t.Helper()
	if !strings.HasPrefix(printed, prefix) {
		t.Errorf("printed %q, want prefix %q", printed, prefix)
	}
}
