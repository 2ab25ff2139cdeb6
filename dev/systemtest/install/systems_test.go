package install

import (
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The library compiles on macOS and Windows, and so does each package that has files for one
// system, except for chaos and doctest, which need Linux. The type checker finds that out in
// seconds, whereas go vet would first compile every dependency for each system.
func TestOtherSystems(t *testing.T) {
	for _, system := range []string{"darwin", "windows"} {
		for dir, patterns := range map[string][]string{
			".":           {"./..."},
			"cmd/warlock": {".", "./internal/job"},
			"dev":         {"./bench", "./systemtest/..."},
		} {
			for _, err := range typeErrors(t, system, filepath.Join(checkout, dir), patterns...) {
				t.Errorf("on %s: %v", system, err)
			}
		}
	}
}

func TestTypeErrorsDependOnTheSystem(t *testing.T) {
	if errs := typeErrors(t, "darwin", "testdata/kill", "."); len(errs) > 0 {
		t.Errorf("on darwin: %v", errs)
	}
	errs := typeErrors(t, "windows", "testdata/kill", ".")
	if len(errs) != 1 || !strings.Contains(errs[0].Error(), "undefined: syscall.Kill") {
		t.Errorf("on windows: got %v, want that syscall.Kill is undefined", errs)
	}
}

// A listed is a package, as go list describes it.
type listed struct {
	ImportPath, Dir string
	GoFiles         []string
	ImportMap       map[string]string // for imports that are vendored or rebuilt for a test
	DepOnly         bool              // no pattern matches it
	Standard        bool

	checked map[string]*types.Package // by ImportPath; has all its dependencies
}

// Import implements [types.Importer].
func (p *listed) Import(path string) (*types.Package, error) {
	return p.checked[cmp.Or(p.ImportMap[path], path)], nil
}

// typeErrors type-checks the packages in dir that match patterns, and their tests, for a system.
// Of their dependencies, it reads only the declarations.
func typeErrors(t *testing.T, system, dir string, patterns ...string) (errs []error) {
	t.Helper()
	user := &userEnv{dir: dir, env: append(os.Environ(), "GOOS="+system, "CGO_ENABLED=0")}
	const fields = "ImportPath,Dir,GoFiles,ImportMap,DepOnly,Standard"
	args := []string{"list", "-deps", "-test", "-json=" + fields}
	list := json.NewDecoder(strings.NewReader(user.run(t, "go", append(args, patterns...)...)))
	checked := map[string]*types.Package{"unsafe": types.Unsafe}
	for list.More() { // dependencies come first
		p := &listed{checked: checked}
		if err := list.Decode(p); err != nil {
			t.Fatal(err)
		}
		if p.ImportPath == "unsafe" || strings.HasSuffix(p.ImportPath, ".test") {
			continue // built in, or generated
		}
		if known := standard[[2]string{system, p.ImportPath}]; known != nil {
			checked[p.ImportPath] = known
			continue
		}
		config := types.Config{
			Importer: p, IgnoreFuncBodies: p.DepOnly,
			Error: func(err error) { errs = append(errs, err) },
		}
		path, _, _ := strings.Cut(p.ImportPath, " ")
		checked[p.ImportPath], _ = config.Check(path, fileSet, p.parse(t), nil)
		if p.Standard {
			standard[[2]string{system, p.ImportPath}] = checked[p.ImportPath]
		}
	}
	return errs
}

// Systems and modules share most of their files.
var (
	fileSet  = token.NewFileSet()
	parsed   = make(map[string]*ast.File)
	standard = make(map[[2]string]*types.Package) // by system and path
)

func (p *listed) parse(t *testing.T) (files []*ast.File) {
	t.Helper()
	for _, name := range p.GoFiles {
		name = filepath.Join(p.Dir, name)
		if parsed[name] == nil {
			file, err := parser.ParseFile(fileSet, name, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			parsed[name] = file
		}
		files = append(files, parsed[name])
	}
	return files
}
