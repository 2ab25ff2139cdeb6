package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	lua "github.com/yuin/gopher-lua/parse"
)

// Each mutant's lines exist, and it compiles. Building all mutants would take
// many minutes.
func TestMutantsCompile(t *testing.T) {
	c := newCompiler(t)
	for _, m := range mutants {
		if err := c.compile(&m); err != nil {
			t.Error(err)
		}
	}
}

// A compiler type-checks mutants. It checks only the packages that a
// mutant changes, and uses export data for their imports.
type compiler struct {
	source   string             // the directory of the library
	packages map[string]*listed // by import path: the library, and all that it imports
	files    *token.FileSet
	imports  types.Importer
}

// newCompiler returns a compiler of mutants.
func newCompiler(t *testing.T) *compiler {
	t.Helper()
	packages, err := listPackages(t.Context(), "", library)
	if err != nil {
		t.Fatal(err)
	}
	c := &compiler{packages: make(map[string]*listed), files: token.NewFileSet()}
	for _, p := range packages {
		c.packages[p.ImportPath] = p
	}
	c.source = c.packages[library].Dir
	c.imports = importer.ForCompiler(c.files, "gc", func(imported string) (io.ReadCloser, error) {
		return os.Open(c.packages[imported].Export)
	})
	return c
}

// compile returns an error that names the mutant if it does not compile.
func (c *compiler) compile(m *mutant) error {
	files, err := m.apply(os.DirFS(c.source))
	changed := make(map[string]bool) // packages, by import path
	for name, text := range files {
		if path.Ext(name) == ".go" {
			changed[path.Join(library, path.Dir(name))] = true
		} else if _, wrong := lua.Parse(strings.NewReader(string(text)), name); wrong != nil {
			err = errors.Join(err, wrong)
		}
	}
	for p := range changed {
		err = errors.Join(err, c.check(c.packages[p], files))
	}
	if err != nil {
		return fmt.Errorf("mutant %q: %w", m.name, err)
	}
	return nil
}

// check returns an error if p does not compile with the edited files of the
// library, which are given by name.
func (c *compiler) check(p *listed, edited map[string][]byte) error {
	var parsed []*ast.File
	for _, name := range p.GoFiles {
		file := filepath.Join(p.Dir, name)
		inLibrary, err := filepath.Rel(c.source, file)
		if err != nil {
			return err
		}
		var text any // nil: the parser reads the file
		if t, known := edited[filepath.ToSlash(inLibrary)]; known {
			text = t
		}
		f, err := parser.ParseFile(c.files, file, text, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		parsed = append(parsed, f)
	}
	_, err := (&types.Config{Importer: c.imports}).Check(p.ImportPath, c.files, parsed, nil)
	return err
}
