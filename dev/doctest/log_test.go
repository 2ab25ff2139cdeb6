package doctest

import (
	"cmp"
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// operations.md lists exactly the messages that the library logs.
func TestOperationsExplainTheLog(t *testing.T) {
	logged := messages(t)
	if len(logged) == 0 {
		t.Fatal("no messages were found")
	}
	explained := regexp.MustCompile("(?m)^\\| `(warlock: [^`]*)`")
	found := make(map[string]bool)
	for _, m := range explained.FindAllStringSubmatch(read(t, docs+"operations.md"), -1) {
		known := false
		for source, pattern := range logged {
			if pattern.MatchString(m[1]) {
				known, found[source] = true, true
			}
		}
		if !known {
			t.Errorf("operations.md explains %q, which is not logged", m[1])
		}
	}
	for source := range logged {
		if !found[source] {
			t.Errorf("operations.md does not explain %q", strings.ReplaceAll(source, anyWord, "..."))
		}
	}
}

// anyWord is a placeholder for a part of a message that is computed at run time.
const anyWord = "\x00"

// messages returns a pattern for each message that the library logs. A string
// counts as a message if it starts with "warlock: " and is either declared as a
// constant or passed to a function that does not build an error or panic.
func messages(t *testing.T) map[string]*regexp.Regexp {
	t.Helper()
	const prefix = "warlock: "
	patterns := make(map[string]*regexp.Regexp)
	sources(t, root+"internal", func(path string, file *ast.File) {
		ast.Inspect(file, func(n ast.Node) bool {
			for _, e := range candidates(n) {
				if m := literal(e); strings.HasPrefix(m, prefix) && m != prefix {
					quoted := strings.ReplaceAll(regexp.QuoteMeta(m), anyWord, `\w+`)
					patterns[m] = regexp.MustCompile("^" + quoted + "$")
				}
			}
			return !isTest(path)
		})
	})
	return patterns
}

// candidates returns the expressions in n that could be log messages.
func candidates(n ast.Node) []ast.Expr {
	switch n := n.(type) {
	case *ast.ValueSpec:
		return n.Values
	case *ast.CallExpr:
		if !makesError(n) {
			return n.Args
		}
	}
	return nil
}

func makesError(call *ast.CallExpr) bool {
	switch f := call.Fun.(type) {
	case *ast.Ident:
		return f.Name == "panic"
	case *ast.SelectorExpr:
		return slices.Contains([]string{"New", "Errorf", "Sprintf", "HasPrefix"}, f.Sel.Name)
	}
	return false
}

// literal evaluates a string concatenation, substituting anyWord for operands
// that are not literals. It returns "" unless the first operand is a literal.
func literal(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		if s, err := strconv.Unquote(e.Value); e.Kind == token.STRING && err == nil {
			return s
		}
	case *ast.ParenExpr:
		return literal(e.X)
	case *ast.BinaryExpr:
		left, right := literal(e.X), literal(e.Y)
		if left == "" || e.Op != token.ADD {
			return ""
		}
		return left + cmp.Or(right, anyWord)
	}
	return ""
}
