package doctest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// read returns the text of a page.
func read(t *testing.T, page string) string {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// sources calls visit with each Go file under dir.
func sources(t *testing.T, dir string, visit func(path string, file *ast.File)) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || filepath.Ext(path) != ".go" {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err == nil {
			visit(path, file)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func isTest(path string) bool { return strings.HasSuffix(path, "_test.go") }

var testName = regexp.MustCompile(`\b(Test|Benchmark)[A-Z]\w*`)

// tests returns the names of the tests and benchmarks of all modules, sorted.
func tests(t *testing.T) (names []string) {
	t.Helper()
	sources(t, root, func(path string, file *ast.File) {
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if ok && f.Recv == nil && isTest(path) && testName.MatchString(f.Name.Name) {
				names = append(names, f.Name.Name)
			}
		}
	})
	slices.Sort(names)
	return names
}

// Every test that a page mentions exists, unless the page itself declares it.
func TestPagesNameTests(t *testing.T) {
	exist := tests(t)
	for _, page := range pages(t) {
		text := read(t, page)
		for _, test := range testName.FindAllString(text, -1) {
			_, ok := slices.BinarySearch(exist, test)
			if !ok && !strings.Contains(text, "\nfunc "+test+"(") {
				t.Errorf("%s names %s, which does not exist", page, test)
			}
		}
	}
}

// pages returns the paths of all pages reachable from the README.
func pages(t *testing.T) []string {
	t.Helper()
	paths := []string{root + "README.md"}
	for i := 0; i < len(paths); i++ {
		for _, link := range links(read(t, paths[i])) {
			file, _, _ := strings.Cut(link, "#")
			path := filepath.Join(filepath.Dir(paths[i]), file)
			if filepath.Ext(file) == ".md" && !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

// links returns a page's links to files and headings in this repository.
func links(text string) (all []string) {
	found := inlineLink.FindAllStringSubmatch(text, -1)
	for _, link := range append(found, namedLink.FindAllStringSubmatch(text, -1)...) {
		if !strings.Contains(link[1], "://") {
			all = append(all, link[1])
		}
	}
	return all
}

// No page has a broken link to a file or heading.
func TestPagesLink(t *testing.T) {
	for _, page := range pages(t) {
		for _, link := range links(read(t, page)) {
			checkLink(t, page, link)
		}
	}
}
