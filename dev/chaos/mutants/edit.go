package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// apply returns the edited files of the library in root, by name.
func (m *mutant) apply(root fs.FS) (map[string][]byte, error) {
	edited := make(map[string][]byte)
	for _, e := range m.edits {
		sources, err := readSources(root, e.dir, edited)
		if err != nil {
			return nil, err
		}
		file, err := e.find(sources)
		if err != nil {
			return nil, err
		}
		edited[file] = e.apply(file, sources[file])
	}
	return edited, nil
}

// readSources returns the scripts and non-test Go files in dir, by name. A file in edited
// takes the place of its original.
func readSources(root fs.FS, dir string, edited map[string][]byte) (map[string][]byte, error) {
	entries, err := fs.ReadDir(root, dir)
	if err != nil {
		return nil, err
	}
	sources := make(map[string][]byte)
	for _, entry := range entries {
		file := path.Join(dir, entry.Name())
		if !isSource(file) {
			continue
		}
		if text, ok := edited[file]; ok {
			sources[file] = text
		} else if sources[file], err = fs.ReadFile(root, file); err != nil {
			return nil, err
		}
	}
	return sources, nil
}

func isSource(file string) bool {
	ext := path.Ext(file)
	return ext == ".lua" || ext == ".go" && !strings.HasSuffix(file, "_test.go")
}

// find returns the name of the file that has the only occurrence of e.old in sources.
func (e edit) find(sources map[string][]byte) (string, error) {
	var files []string
	total := 0
	for file, text := range sources {
		if n := bytes.Count(text, []byte(e.old)); n > 0 {
			files = append(files, file)
			total += n
		}
	}
	switch total {
	case 0:
		return "", fmt.Errorf("%q does not occur in %s", e.old, e.dir)
	case 1:
		return files[0], nil
	}
	slices.Sort(files)
	return "", fmt.Errorf("%q occurs %d times, want once: %s",
		e.old, total, strings.Join(files, ", "))
}
