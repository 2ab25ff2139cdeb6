package main

import (
	"context"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// quorumPackages have ties in every test, because each request goes to several servers at once.
var quorumPackages = []string{"./internal/quorum", "./internal/test/quorum"}

// thawMethods deliver all the traffic of a redistest.Link or Server at once. They are matched by
// name, not by type, which at worst selects a few more tests.
var thawMethods = []string{"Thaw", "Resume", "Restart"}

// selectTests returns the tests to repeat in the module at root.
func selectTests(ctx context.Context, root string) ([]*test, error) {
	const format = "{{.Dir}}{{range .TestGoFiles}}\t{{.}}{{end}}{{range .XTestGoFiles}}\t{{.}}{{end}}"
	list, err := goCommand(ctx, root, "list", "-f", format, "./...")
	if err != nil {
		return nil, err
	}
	var tests []*test
	for line := range strings.SplitSeq(list, "\n") {
		fields := strings.Split(line, "\t")
		dir := fields[0]
		uses, err := parseUses(dir, fields[1:])
		if err != nil {
			return nil, err
		}
		pkg := "." + strings.TrimPrefix(dir, root)
		for _, name := range slices.Sorted(maps.Keys(uses)) {
			isTest := strings.HasPrefix(name, "Test") && name != "TestMain"
			onQuorum := slices.Contains(quorumPackages, pkg)
			if isTest && (onQuorum || uses.thaws(name, make(map[string]bool))) {
				tests = append(tests, &test{name: name, pkg: pkg, dir: dir, server: os.Getenv(serverVar)})
			}
		}
	}
	return tests, nil
}

// A useGraph maps each function, method and variable of a package to the names that it uses.
type useGraph map[string][]string

func parseUses(dir string, files []string) (useGraph, error) {
	uses := make(useGraph)
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, name), nil, 0)
		if err != nil {
			return nil, err
		}
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				uses.add(n.Name.Name, n)
				return false
			case *ast.ValueSpec:
				for _, variable := range n.Names {
					uses.add(variable.Name, n)
				}
				return false
			}
			return true
		})
	}
	return uses, nil
}

func (g useGraph) add(name string, declaration ast.Node) {
	for n := range ast.Preorder(declaration) {
		if used, ok := n.(*ast.Ident); ok && used.Name != "_" {
			g[name] = append(g[name], used.Name)
		}
	}
}

// thaws reports whether name leads to one of thawMethods, through any helpers and tables.
func (g useGraph) thaws(name string, seen map[string]bool) bool {
	if seen[name] {
		return false
	}
	seen[name] = true
	return slices.Contains(thawMethods, name) ||
		slices.ContainsFunc(g[name], func(used string) bool { return g.thaws(used, seen) })
}
