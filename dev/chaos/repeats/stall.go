package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// On an idle machine, goroutines that race nearly always finish in the same order. So the tests are
// built with a random stall before the library or its test network locks a mutex. A stall yields
// rather than sleeps, because virtual time must not pass.
const stallSource = `package %s

import (
	"math/rand/v2"
	"runtime"
)

func stallAtRandom() {
	if rand.N(4) == 0 {
		for range 1 << rand.N(9) {
			runtime.Gosched()
		}
	}
}
`

var lockStatement = regexp.MustCompile(`(?m)^\t+[\w.]*[mM]u\.Lock\(\)$`)

// addStalls returns source with a stall before each lock. It keeps the line numbers.
func addStalls(source []byte) []byte {
	return lockStatement.ReplaceAll(source, []byte("stallAtRandom();$0"))
}

// writeStalls writes an overlay to temp that adds stalls to the module at root, and returns its
// name.
func writeStalls(ctx context.Context, root, temp string) (string, error) {
	const format = "{{.Name}}\t{{.Dir}}{{range .GoFiles}}\t{{.}}{{end}}"
	list, err := goCommand(ctx, root, "list", "-f", format, "./...")
	if err != nil {
		return "", err
	}
	sources := make(map[string][]byte)
	for line := range strings.SplitSeq(list, "\n") {
		fields := strings.Split(line, "\t")
		pkg, dir, files := fields[0], fields[1], fields[2:]
		sources[filepath.Join(dir, "stall_at_random.go")] = fmt.Appendf(nil, stallSource, pkg)
		for _, file := range files {
			source, err := os.ReadFile(filepath.Join(dir, file))
			if err != nil {
				return "", err
			}
			sources[filepath.Join(dir, file)] = addStalls(source)
		}
	}
	return writeOverlay(sources, temp)
}

// writeOverlay writes the input for the go command's -overlay flag to temp, and returns its name.
func writeOverlay(sources map[string][]byte, temp string) (string, error) {
	replace := make(map[string]string)
	for file, source := range sources {
		replace[file] = filepath.Join(temp, fmt.Sprintf("%d.go", len(replace)))
		if err := os.WriteFile(replace[file], source, 0o666); err != nil {
			return "", err
		}
	}
	overlay, _ := json.Marshal(map[string]any{"Replace": replace}) // strings always marshal
	name := filepath.Join(temp, "overlay.json")
	return name, os.WriteFile(name, overlay, 0o666)
}
