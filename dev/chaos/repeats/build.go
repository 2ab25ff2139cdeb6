package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// buildTests compiles the tests of the module at root, with stalls, and returns them. It writes
// only to temp.
func buildTests(ctx context.Context, root, temp string) ([]*test, error) {
	overlay, err := writeStalls(ctx, root, temp)
	if err != nil {
		return nil, err
	}
	const format = "{{if or .TestGoFiles .XTestGoFiles}}{{.Dir}}{{end}}"
	dirs, err := goCommand(ctx, root, "list", "-f", format, "./...")
	if err != nil {
		return nil, err
	}
	var tests []*test
	for i, dir := range strings.Split(dirs, "\n") {
		binary := filepath.Join(temp, fmt.Sprintf("%d.test", i))
		_, err := goCommand(ctx, dir, "test", "-c", "-vet=off", "-overlay", overlay, "-o", binary)
		if err != nil {
			return nil, err
		}
		pkg := "." + strings.TrimPrefix(dir, root)
		names, err := exec.CommandContext(ctx, binary, "-test.list=^Test").Output()
		if err != nil {
			return nil, fmt.Errorf("listing the tests of %s: %w", pkg, err)
		}
		server := os.Getenv(serverVar)
		for name := range strings.FieldsSeq(string(names)) {
			t := &test{name: name, pkg: pkg, dir: dir, binary: binary, server: server}
			tests = append(tests, t)
		}
	}
	return tests, nil
}
