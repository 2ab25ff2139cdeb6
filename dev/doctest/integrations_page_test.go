package doctest

import (
	"flag"
	"go/format"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// adapters is the test file that ends with a copy of the types and functions in
// integrations.md, so that they are compiled with the tests.
const adapters = "integrations_adapters_test.go"

var take = flag.Bool("take", false, "copy the adapters in integrations.md to "+adapters)

// The tests run exactly the code in integrations.md: its declarations are
// copied to adapters, and every other Go block appears verbatim in a test.
func TestIntegrationsAreShownAsTheyRun(t *testing.T) {
	header := regexp.MustCompile(`(?s)\A.*\n// What follows [^\n]*\n`).FindString(read(t, adapters))
	want, inTests := header, unindentedTests(t)
	for _, m := range goBlock.FindAllStringSubmatch(read(t, docs+"integrations.md"), -1) {
		block := m[1]
		if formatted, err := format.Source([]byte(block)); err != nil || string(formatted) != block {
			t.Errorf("not formatted with gofmt (%v):\n%s", err, block)
		}
		_, err := parser.ParseFile(token.NewFileSet(), "", "package p\n"+block, 0)
		if declares := err == nil; declares {
			want += "\n" + block
		} else if !strings.Contains(inTests, unindent(block)) {
			t.Errorf("no test runs these lines of integrations.md:\n%s", block)
		}
	}
	if *take {
		fatalIf(t, os.WriteFile(adapters, []byte(want), 0o644))
	} else if read(t, adapters) != want {
		t.Errorf("%s differs from integrations.md: run go test -run Shown . -take", adapters)
	}
}

// unindentedTests returns the source of the page's tests without indentation.
func unindentedTests(t *testing.T) string {
	t.Helper()
	files, err := filepath.Glob("integrations_*_test.go")
	fatalIf(t, err)
	var all strings.Builder
	for _, file := range files {
		all.WriteString(read(t, file))
	}
	return unindent(all.String())
}

func unindent(code string) string {
	return regexp.MustCompile(`(?m)^\t+`).ReplaceAllString(code, "")
}
