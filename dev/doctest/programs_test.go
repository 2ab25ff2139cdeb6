package doctest

import (
	"fmt"
	"go/format"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// snippetTemplate wraps the snippets of the pages, and declares the names that they use.
const snippetTemplate = `package main

import (
	"context"
	"database/sql"
	"errors"
	"log"
	"math"
	"os/signal"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

var (
	ctx                                          context.Context
	client                                       *redis.Client
	cmd                                          redis.Cmder
	db                                           *sql.DB
	mu                                           *warlock.Mutex
	accounts, invoices, orders                   *warlock.Keyed
	pay, ship                                    func(ctx context.Context, id string) error
	export, lead, report, transfer, update, work func(context.Context) error
	hasWork                                      func() bool
	prefix, tenant, total                        string
)

func main() {}
%s`

func TestSnippetsCompile(t *testing.T) {
	functions, declaration := "", regexp.MustCompile(`(?m)^(\w+(?:, \w+)?) :=`)
	for _, page := range []string{root + "README.md", docs + "guide.md", docs + "operations.md"} {
		_, snippets := goBlocks(t, page)
		if len(snippets) == 0 {
			t.Errorf("%s has no Go snippets", page)
		}
		for _, code := range snippets {
			formatted, err := format.Source([]byte(code))
			if err != nil || string(formatted) != code {
				t.Errorf("not formatted with gofmt (%v):\n%s", err, code)
			}
			functions += "func _() error {\n" + code
			for _, names := range declaration.FindAllStringSubmatch(code, -1) {
				functions += "log.Print(" + names[1] + ")\n" // uses them
			}
			functions += "return nil\n}\n"
		}
	}
	file := filepath.Join(t.TempDir(), "main.go")
	fatalIf(t, os.WriteFile(file, fmt.Appendf(nil, snippetTemplate, functions), 0o600))
	run(t, "go", "vet", "-unreachable=false", file)
}

func TestGuideTests(t *testing.T) {
	tests, _ := goBlocks(t, docs+"guide.md")
	if len(tests) == 0 {
		t.Error("the guide has no test")
	}
	for _, source := range tests {
		run(t, "go", "test", writeChecked(t, "guide_test.go", source))
	}
}

// longTTL lengthens a program's TTL for the sake of slow machines.
var longTTL = strings.NewReplacer("10*time.Second", "10*time.Minute")

// expectOutput runs p against the server at addr and checks its output.
func (p program) expectOutput(t *testing.T, addr string) {
	t.Helper()
	printed := run(t, p.build(t, addr))
	if strings.TrimSpace(printed) != strings.TrimSpace(p.output) {
		t.Errorf("printed\n%s\nwant\n%s", printed, p.output)
	}
}
