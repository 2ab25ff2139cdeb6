package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// A variant is the library with the edits of one mutant.
type variant struct {
	dir     string            // of the package that has the killer
	temp    string            // has the edited files and the test binary
	replace map[string]string // the paths of the edited files, by those of the originals
}

// expect runs the killer of m with its edits, and returns an error unless the outcome is want.
func expect(ctx context.Context, root string, m mutant, want outcome) error {
	temp, err := os.MkdirTemp("", "mutant")
	if err != nil {
		return err
	}
	defer os.RemoveAll(temp)
	v := &variant{dir: filepath.Join(root, m.killer.dir), temp: temp}
	if err := v.writeEdits(root, m); err != nil {
		return err
	}
	if err := v.build(ctx); err != nil {
		return err
	}
	got, output := v.run(ctx, m.killer.name, "")
	if got == skipped {
		got, output = v.run(ctx, m.killer.name, cmp.Or(os.Getenv(serverVariable), "redis-server"))
	}
	if got != want {
		return fmt.Errorf("%s %s\n%.2000s", m.killer.name, got, output)
	}
	return nil
}

// writeEdits writes copies of the files that m edits.
func (v *variant) writeEdits(root string, m mutant) error {
	files, err := m.apply(os.DirFS(root))
	if err != nil {
		return err
	}
	v.replace = make(map[string]string)
	for name, text := range files {
		file := filepath.Join(v.temp, strconv.Itoa(len(v.replace)))
		v.replace[filepath.Join(root, name)] = file
		if err := os.WriteFile(file, text, 0o666); err != nil {
			return err
		}
	}
	return nil
}

func (v *variant) binary() string { return filepath.Join(v.temp, "test") }

// build builds the test binary. If relink cannot, the go command does, which takes much longer.
func (v *variant) build(ctx context.Context) error {
	err := v.relink(ctx)
	if err == nil || !strings.Contains(err.Error(), "fingerprint mismatch") {
		return err
	}
	overlay := filepath.Join(v.temp, "overlay.json")
	text, _ := json.Marshal(map[string]any{"Replace": v.replace}) // strings always marshal
	if err := os.WriteFile(overlay, text, 0o666); err != nil {
		return err
	}
	args := []string{"test", "-c", "-vet=off", "-overlay", overlay, "-o", v.binary()}
	_, err = goCommand(ctx, v.dir, append(args, buildFlags...)...)
	return err
}

// An outcome is how a test ended.
type outcome string

const (
	passed     outcome = "passed"
	failed     outcome = "failed"
	skipped    outcome = "was skipped"             // in whole or in part
	unfinished outcome = "did not start or finish" // not a kill: the machine may just be slow
)

const serverVariable = "WARLOCK_REDIS_SERVER"

// run runs one test on the named server program, or else on miniredis.
func (v *variant) run(ctx context.Context, test, server string) (outcome, string) {
	cmd := exec.CommandContext(ctx, v.binary(),
		"-test.v", "-test.failfast", "-test.run", "^"+test+"$", "-test.timeout", "2m")
	cmd.Dir = v.dir
	cmd.Env = append(cmd.Environ(), serverVariable+"="+server, "WARLOCK_LONG_TESTS=1",
		"TMPDIR="+v.temp) // a test that panics removes nothing
	cmd.WaitDelay = time.Second
	text, _ := cmd.CombinedOutput() // ProcessState has the result
	output := string(text)
	has := func(s string) bool { return strings.Contains(output, s) }
	switch code := cmd.ProcessState.ExitCode(); {
	case code < 0 || !has("=== RUN   "+test+"\n") || has("panic: test timed out"):
		return unfinished, output
	case code > 0:
		return failed, output
	case has("--- SKIP: "+test+" ") || server == "" && has("--- SKIP: "):
		return skipped, output
	}
	return passed, output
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
