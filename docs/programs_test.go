package docs_test

import (
	"fmt"
	"go/format"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// around is a program in which the fragments of the README stand, each in a block of its own. It
// has what they take for granted.
const around = `package main

import (
	"context"
	"errors"
	"log"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

func main() { _ = fragments() }

func fragments() error {
	var ctx context.Context
	var client *redis.Client
	var mu *warlock.Mutex
	var transfer, importNext func(context.Context) error
	var save func(ctx context.Context, fence int64) error
	_ = []any{ctx, client, mu, transfer, importNext, save, errors.Is, log.Print, time.Second}
%s	return nil
}
`

// The fragments of Go on the README compile. The guide has whole programs.
func TestFragmentsOfTheReadme(t *testing.T) {
	blocks, declared := "", regexp.MustCompile(`(?m)^(\w+) :=`)
	fragments := goBlock.FindAllStringSubmatch(read(t, "../README.md"), -1)
	for _, f := range fragments {
		blocks += "{\n" + f[1]
		for _, name := range declared.FindAllStringSubmatch(f[1], -1) {
			blocks += "_ = " + name[1] + "\n"
		}
		blocks += "}\n"
		if formatted, err := format.Source([]byte(f[1])); err != nil || string(formatted) != f[1] {
			t.Errorf("not formatted with gofmt (%v):\n%s", err, f[1])
		}
	}
	if len(fragments) < 2 {
		t.Fatalf("the README has %d fragments of Go", len(fragments))
	}
	file := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(file, fmt.Appendf(nil, around, blocks), 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, "go", "vet", file)
}

func TestProgramsOfTheGuide(t *testing.T) { runPrograms(t, "guide.md") }

// billing is the address of the database in a program that has one.
// TestPostgreSQL runs that program.
const billing = "host=localhost dbname=billing"

// unhurried lengthens the ttls and timeouts of a program, which a slow machine might exceed.
var unhurried = strings.NewReplacer(
	"10*time.Second", "10*time.Minute", "50*time.Second", "50*time.Minute",
	"2*time.Second", "2*time.Minute")

// runPrograms runs each program on a page, on a server of its own.
func runPrograms(t *testing.T, page string) {
	for _, p := range programs(t, page) {
		if strings.Contains(p.source, billing) {
			continue
		}
		t.Run(p.name, func(t *testing.T) {
			p.source = unhurried.Replace(p.source)
			p.expectOutput(t, redistest.Start(t).Addr)
		})
	}
}

// expectOutput runs p on the server at addr.
func (p program) expectOutput(t *testing.T, addr string) {
	t.Helper()
	printed := run(t, p.build(t, addr))
	if strings.TrimSpace(printed) != strings.TrimSpace(p.output) {
		t.Errorf("printed\n%s\nand the page says\n%s", printed, p.output)
	}
}

// TestDeadlineProgram runs the guide's program with a deadline in the cases that
// its Output comment does not show.
func TestDeadlineProgram(t *testing.T) {
	s := redistest.Start(t)
	var binary string
	for _, p := range programs(t, "guide.md") {
		if strings.Contains(p.source, "ErrUnavailable") {
			binary = p.build(t, s.Addr)
		}
	}
	if binary == "" {
		t.Fatal("no program of the guide tells a taken lock from a Redis in trouble")
	}

	s.Do("SET", "invoice:42", "somebody", "NX", "PX", time.Hour.Milliseconds())
	expectStart(t, run(t, binary), "another process had the lock: ")
	s.Kill()
	expectStart(t, run(t, binary), "Redis is in trouble: ")
}

func expectStart(t *testing.T, printed, start string) {
	t.Helper()
	if !strings.HasPrefix(printed, start) {
		t.Errorf("printed %q, want %q at the start", printed, start)
	}
}
