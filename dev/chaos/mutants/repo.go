package main

import (
	"bytes"
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/warlock-go/warlock/dev/chaos/sim/fixed"
)

const (
	library     = "github.com/warlock-go/warlock"
	killersFile = "dev/chaos/mutants/killers.txt"
	simDir      = "dev/chaos/sim"
)

// A test is a top-level test of the root module, or a fixed seed of the simulation.
type test struct {
	dir  string // package directory, relative to the repository
	name string
}

func (t test) String() string { return t.dir + " " + t.name }

// A repo is a checkout of the library.
type repo struct {
	root    string
	tests   []test              // in the root module
	seeds   []test              // in the simulation
	about   map[test]string     // the file name and doc comment of each test; empty for a seed
	imports map[string][]string // by dir: all packages that its tests link
	killers map[string]test     // by the name of the mutant

	temp      string                  // has a directory for each variant
	packages  memo[string, []*listed] // by dir; see linked
	originals memo[string, *variant]  // by the edited packages; see original
}

// loadRepo lists the tests of the checkout that contains this module, and reads killers.txt.
func loadRepo(ctx context.Context) (*repo, error) {
	root, err := goCommand(ctx, "", "list", "-m", "-f", "{{.Dir}}", library)
	if err != nil {
		return nil, err
	}
	r := &repo{
		root:  strings.TrimSpace(root),
		about: make(map[test]string), imports: make(map[string][]string),
	}
	list, err := goCommand(ctx, r.root, "list", "-test", "-f",
		`{{.ImportPath}} {{join .Deps " "}}`, "./...")
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(list) {
		fields := strings.Fields(line)
		if pkg, isTest := strings.CutSuffix(fields[0], ".test"); isTest {
			dir := filepath.Clean("." + strings.TrimPrefix(pkg, library))
			r.imports[dir] = fields[1:]
			if err := r.addTests(dir); err != nil {
				return nil, err
			}
		}
	}
	for _, seed := range fixed.Seeds() {
		t := test{simDir, fmt.Sprint("TestSeeds/", seed)}
		r.seeds, r.about[t] = append(r.seeds, t), ""
	}
	return r, r.readKillers()
}

// addTests adds the tests of the package in dir.
func (r *repo) addTests(dir string) error {
	entries, err := os.ReadDir(filepath.Join(r.root, dir))
	if err != nil {
		return err
	}
	for _, e := range entries {
		subject, isTest := strings.CutSuffix(e.Name(), "_test.go")
		if !isTest {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(r.root, dir, e.Name()), nil,
			parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, d := range file.Decls {
			f, ok := d.(*ast.FuncDecl)
			if ok && f.Recv == nil && strings.HasPrefix(f.Name.Name, "Test") && f.Name.Name != "TestMain" {
				t := test{dir, f.Name.Name}
				r.tests, r.about[t] = append(r.tests, t), subject+" "+f.Doc.Text()
			}
		}
	}
	return nil
}

// has reports whether t exists.
func (r *repo) has(t test) bool {
	_, ok := r.about[t]
	return ok
}

// readKillers reads killers.txt. Each line is "mutant: dir test".
func (r *repo) readKillers() error {
	text, err := os.ReadFile(filepath.Join(r.root, killersFile))
	if err != nil {
		return err
	}
	r.killers = make(map[string]test)
	for line := range strings.Lines(string(text)) {
		name, killer, _ := strings.Cut(line, ": ")
		fields := strings.Fields(killer)
		if len(fields) != 2 {
			return fmt.Errorf(`%s: %q is not "mutant: dir test"`, killersFile, line)
		}
		r.killers[name] = test{fields[0], fields[1]}
	}
	return nil
}

// record writes to killers.txt that t kills m.
func (r *repo) record(m *mutant, t test) error {
	if err := r.readKillers(); err != nil { // it may have been edited during a long search
		return err
	}
	r.killers[m.name] = t
	var text bytes.Buffer
	for _, m := range mutants {
		if t, ok := r.killers[m.name]; ok {
			fmt.Fprintf(&text, "%s: %s\n", m.name, t)
		}
	}
	return os.WriteFile(filepath.Join(r.root, killersFile), text.Bytes(), 0o666)
}

// goCommand runs the go command in dir, and returns its output.
func goCommand(ctx context.Context, dir string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "go", args...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("go %s: %w\n%s", strings.Join(args, " "), err, &stderr)
	}
	return string(out), nil
}
