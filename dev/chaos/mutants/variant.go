package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/warlock-go/warlock/dev/chaos/sim/seededrt"
)

var errBuild = errors.New("the build failed")

// A variant is the library with the edits of one mutant. It builds test binaries on demand.
type variant struct {
	repo     *repo
	temp     string               // has the edited files, the overlay and the binaries
	replace  map[string]string    // the paths of the edited files, by those of the originals
	binaries memo[string, string] // by the dir of the package
	passes   memo[test, struct{}] // see expectPass
	rebuilt  atomic.Bool          // a binary needed a full build
}

// newVariant writes the edited files of m and an overlay.
func newVariant(r *repo, m *mutant) (*variant, error) {
	files, err := m.apply(os.DirFS(r.root))
	if err != nil {
		return nil, err
	}
	v := &variant{repo: r, replace: make(map[string]string)}
	if v.temp, err = os.MkdirTemp(r.temp, ""); err != nil {
		return nil, err
	}
	for name, text := range files {
		file := filepath.Join(v.temp, strconv.Itoa(len(v.replace)))
		v.replace[filepath.Join(r.root, name)] = file
		err = errors.Join(err, os.WriteFile(file, text, 0o666))
	}
	overlay, _ := json.Marshal(map[string]any{"Replace": v.replace}) // strings always marshal
	if err = errors.Join(err, os.WriteFile(v.overlay(), overlay, 0o666)); err != nil {
		v.remove()
		return nil, err
	}
	return v, nil
}

// original returns a variant that changes nothing, but compiles the same packages as m.
// If relink itself breaks a test, the test thus fails on both, which is not a kill.
func (r *repo) original(m *mutant) (*variant, error) {
	var unchanged mutant
	var dirs []string
	for _, e := range m.edits {
		e.new = e.old
		unchanged.edits = append(unchanged.edits, e)
		dirs = append(dirs, e.pkg())
	}
	key := strings.Join(slices.Compact(dirs), " ")
	return r.originals.get(key, func() (*variant, error) { return newVariant(r, &unchanged) })
}

func (v *variant) overlay() string { return filepath.Join(v.temp, "overlay.json") }

func (v *variant) remove() { _ = os.RemoveAll(v.temp) }

// binary returns the test binary of the package in dir.
func (v *variant) binary(ctx context.Context, dir string) (string, error) {
	return v.binaries.get(dir, func() (string, error) {
		file := filepath.Join(v.temp, url.PathEscape(dir)+".test")
		err := v.relink(ctx, dir, file)
		if err != nil && strings.Contains(err.Error(), "fingerprint mismatch") {
			v.rebuilt.Store(true)
			err = v.rebuild(ctx, dir, file)
		}
		if err != nil {
			return "", fmt.Errorf("%w: %w", errBuild, err)
		}
		return file, nil
	})
}

// rebuild builds the test binary of dir with the go command.
func (v *variant) rebuild(ctx context.Context, dir, binary string) (err error) {
	overlay := v.overlay()
	if dir == simDir { // see linked
		if overlay, err = seededrt.WriteOverlay(ctx, v.temp, v.replace); err != nil {
			return err
		}
	}
	args := []string{"test", "-c", "-vet=off", "-overlay", overlay, "-o", binary}
	_, err = goCommand(ctx, filepath.Join(v.repo.root, dir), append(args, buildFlags...)...)
	return err
}

// An outcome is how a test ended.
type outcome string

const (
	passed     outcome = "passed"
	failed     outcome = "failed"
	skipped    outcome = "was skipped"
	unfinished outcome = "did not start or finish" // not a kill: the machine may just be slow
)

// limits bound one run of a test.
type limits struct {
	timeout    time.Duration
	cpuSeconds uint64
}

// expect runs t, and returns an error unless its outcome is want.
func (v *variant) expect(ctx context.Context, t test, want outcome) error {
	got, output, err := v.run(ctx, t, limits{2 * time.Minute, unix.RLIM_INFINITY})
	if err == nil && got != want {
		err = fmt.Errorf("%s %s\n%.2000s", t, got, output)
	}
	return err
}

// expectPass returns an error unless t passes. Only the first call for t runs it.
func (v *variant) expectPass(ctx context.Context, t test) error {
	_, err := v.passes.get(t, func() (struct{}, error) {
		return struct{}{}, v.expect(ctx, t, passed)
	})
	return err
}

// run returns the outcome and the output of t. It uses a real server only if t needs one,
// for all or some of its subtests.
func (v *variant) run(ctx context.Context, t test, l limits) (outcome, string, error) {
	got, output, err := v.runOn(ctx, "", t, l)
	if got == skipped || got == passed && strings.Contains(output, "--- SKIP: ") {
		return v.runOn(ctx, cmp.Or(os.Getenv(serverVariable), "redis-server"), t, l)
	}
	return got, output, err
}

const serverVariable = "WARLOCK_REDIS_SERVER"

// runOn runs t in a process of its own, on the named server program or else on miniredis.
func (v *variant) runOn(
	ctx context.Context, server string, t test, l limits,
) (outcome, string, error) {
	binary, err := v.binary(ctx, t.dir)
	if err != nil {
		return "", "", err
	}
	pattern := "^" + strings.ReplaceAll(t.name, "/", "$/^") + "$"
	cmd := exec.CommandContext(ctx, binary,
		"-test.v", "-test.failfast", "-test.run", pattern, "-test.timeout", l.timeout.String())
	var output strings.Builder
	cmd.Dir, cmd.Stdout, cmd.Stderr = filepath.Join(v.repo.root, t.dir), &output, &output
	cmd.Env = append(cmd.Environ(), serverVariable+"="+server, "WARLOCK_LONG_TESTS=1",
		"TMPDIR="+v.temp) // a test that is killed removes nothing
	cmd.WaitDelay = time.Second
	if err := cmd.Start(); err != nil {
		return "", "", err
	}
	cpu := &unix.Rlimit{Cur: l.cpuSeconds, Max: l.cpuSeconds}
	_ = unix.Prlimit(cmd.Process.Pid, unix.RLIMIT_CPU, cpu, nil) // the timeout still holds
	_ = cmd.Wait()                                               // ProcessState has the result
	return outcomeOf(t, cmd.ProcessState.ExitCode(), output.String()), output.String(), ctx.Err()
}

// outcomeOf interprets the exit code and the verbose output of a test binary that ran only t.
func outcomeOf(t test, code int, output string) outcome {
	has := func(s string) bool { return strings.Contains(output, s) }
	switch {
	case code < 0 || !has("=== RUN   "+t.name+"\n") || has("panic: test timed out"):
		return unfinished
	case code > 0:
		return failed
	case has("--- SKIP: " + t.name + " "):
		return skipped
	}
	return passed
}
