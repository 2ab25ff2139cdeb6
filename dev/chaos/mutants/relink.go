package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/version"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// The go command compiles every importer of an edited package again, which is most of the cost of
// a mutant. But without inlining, few edits change the package's export data, so the importers'
// archives are still valid. The linker verifies that by their fingerprints.

// buildFlags turn inlining off. They are the flags of .ci/setup, in order to share its build cache.
var buildFlags = []string{
	"-trimpath", "-ldflags=-w", "-gcflags=all=-l -dwarf=false",
	"-gcflags=std=-dwarf=false", "-gcflags=github.com/yuin/...=-dwarf=false",
}

// A listed is a package in the output of go list.
type listed struct {
	ImportPath     string
	Dir            string
	Export         string // path of the archive, which includes the export data
	GoFiles        []string
	EmbedPatterns  []string
	EmbedFiles     []string
	Deps           []string
	DefaultGODEBUG string
	Module         struct{ Path, Version, GoVersion string }
}

// listPackages compiles the packages that args select and their dependencies, and lists them.
func listPackages(ctx context.Context, dir string, args ...string) (all []*listed, err error) {
	out, err := goCommand(ctx, dir, append([]string{"list", "-export", "-deps", "-json"}, args...)...)
	if err != nil {
		return nil, err
	}
	for list := json.NewDecoder(strings.NewReader(out)); list.More(); {
		p := new(listed)
		if err := list.Decode(p); err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	return all, nil
}

// path returns the import path of p, without the suffix " [pkg.test]" of a test's own copy.
func (p *listed) path() string { return strings.Fields(p.ImportPath)[0] }

// trimmedDir returns the directory of p as -trimpath records it in export data.
func (p *listed) trimmedDir() string {
	if p.Module.Version == "" {
		return p.path()
	}
	return p.Module.Path + "@" + p.Module.Version + strings.TrimPrefix(p.path(), p.Module.Path)
}

// linked returns the unedited packages of the test binary of dir. The main package is the last.
func linked(ctx context.Context, dir string) ([]*listed, error) {
	all, err := listPackages(ctx, dir, append([]string{"-test"}, buildFlags...)...)
	if err != nil {
		return nil, err
	}
	main := all[len(all)-1]
	return slices.DeleteFunc(all, func(p *listed) bool {
		return p.ImportPath == "unsafe" || p != main && !slices.Contains(main.Deps, p.ImportPath)
	}), nil
}

// relink builds the test binary, and compiles only the packages that v edits. It fails if their
// export data has changed.
func (v *variant) relink(ctx context.Context) error {
	packages, err := linked(ctx, v.dir)
	if err != nil {
		return err
	}
	binary := v.binary()
	importcfg := binary + ".importcfg"
	var archives []byte
	for i, p := range packages { // each comes after its imports
		archive := p.Export
		if v.edits(p) {
			archive = fmt.Sprintf("%s.%d.a", binary, i)
			if err := v.compile(ctx, p, archives, archive); err != nil {
				return err
			}
		}
		archives = fmt.Appendf(archives, "packagefile %s=%s\n", p.path(), archive)
	}
	if err := os.WriteFile(importcfg, archives, 0o666); err != nil {
		return err
	}
	main := packages[len(packages)-1]
	_, err = goCommand(ctx, main.Dir, "tool", "link", "-o", binary, "-importcfg", importcfg, "-s",
		"-X=testing.testBinary=1", "-X=runtime.godebugDefault="+main.DefaultGODEBUG, main.Export)
	return err
}

// edits reports whether v replaces a file of p.
func (v *variant) edits(p *listed) bool {
	return slices.ContainsFunc(slices.Concat(p.GoFiles, p.EmbedFiles), func(name string) bool {
		return v.source(p, name) != filepath.Join(p.Dir, name)
	})
}

// source returns the path of v's version of a file of p.
func (v *variant) source(p *listed, name string) string {
	file := filepath.Join(p.Dir, name)
	if edited, ok := v.replace[file]; ok {
		return edited
	}
	return file
}

// compile writes the archive of v's version of p, as the go command would with buildFlags.
func (v *variant) compile(ctx context.Context, p *listed, importcfg []byte, archive string) error {
	err := errors.Join(
		os.WriteFile(archive+".importcfg", importcfg, 0o666),
		os.WriteFile(archive+".embedcfg", v.embedcfg(p), 0o666))
	if err != nil {
		return err
	}
	var files, rewrites []string
	for _, name := range p.GoFiles {
		files = append(files, v.source(p, name))
		rewrites = append(rewrites, v.source(p, name)+"=>"+path.Join(p.trimmedDir(), name))
	}
	_, err = goCommand(ctx, p.Dir, append([]string{
		"tool", "compile", "-o", archive, "-p", p.path(), "-pack", "-complete", "-l", "-dwarf=false",
		"-lang", version.Lang("go" + p.Module.GoVersion), "-trimpath", strings.Join(rewrites, ";"),
		"-importcfg", archive + ".importcfg", "-embedcfg", archive + ".embedcfg",
	}, files...)...)
	return err
}

// embedcfg tells the compiler which files p embeds. A pattern must be the name of a file or
// directory, or else p does not compile.
func (v *variant) embedcfg(p *listed) []byte {
	patterns := make(map[string][]string)
	files := make(map[string]string)
	for _, name := range p.EmbedFiles {
		files[name] = v.source(p, name)
		for _, pattern := range p.EmbedPatterns {
			if strings.HasPrefix(name+"/", pattern+"/") {
				patterns[pattern] = append(patterns[pattern], name)
			}
		}
	}
	text, _ := json.Marshal(map[string]any{"Patterns": patterns, "Files": files}) // only strings
	return text
}

var constantCondition = regexp.MustCompile(`\b(true|false) (\{|&&|\|\|)`)

// apply returns the text of file after e. In Go, it avoids two needless changes to the export data.
func (e edit) apply(file string, text []byte) []byte {
	before, after, _ := bytes.Cut(text, []byte(e.old))
	if path.Ext(file) == ".go" {
		// The compiler would drop a dead branch, with its closures and its escaping arguments.
		e.new = constantCondition.ReplaceAllString(e.new, "*new($1) $2")
		// Blank lines keep later declarations at their positions.
		blank := max(0, 1+strings.Count(e.old, "\n")-strings.Count(e.new, "\n"))
		after = bytes.Replace(after, []byte("}\n\n"), []byte("}\n"+strings.Repeat("\n", blank)), 1)
	}
	return slices.Concat(before, []byte(e.new), after)
}
