// Package seededrt patches the Go runtime, so that a seed determines the course of a
// testing/synctest bubble on one processor. The patches are an overlay for the go command: the
// installed files do not change.
//
// The program must also keep the garbage collector off while goroutines are runnable.
package seededrt

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
)

//go:embed seeded.go.txt
var generator string

// A patch replaces a text that occurs exactly once in a file of the standard library.
type patch struct{ file, old, new string }

var patches = []patch{
	// The seed orders the timers of one instant, and the ready cases of a select.
	{"runtime/time.go", "t.rand = cheaprand()", "t.rand = uint32(seededNext())"},
	{"runtime/select.go", "cheaprandn(uint32(norder + 1))", "seededNext() % uint64(norder+1)"},

	// It drives the top-level functions of math/rand, which go-redis uses for its backoff.
	{"math/rand/rand.go", "runtime_rand runtime.rand", "runtime_rand runtime.seededNext"},
	{"math/rand/v2/rand.go", "runtime_rand runtime.rand", "runtime_rand runtime.seededNext"},

	// It decides where the iteration of a map starts. The hash of a pointer differs in each run,
	// so every key takes the first free slot of its table. Only a map that needs several tables,
	// with about 900 keys or more, still depends on hashes.
	{"runtime/rand.go", "//go:linkname rand\nfunc rand()", "func unseededRand()"},
	{"internal/runtime/maps/table.go", "offset: uint64(hash) & mask,", "offset: 0,"},
	{
		"internal/runtime/maps/runtime_alg.go", "key[i] = bootstrapRand()",
		"key[i] = uint64(i+1) * 0x9e3779b97f4a7c15",
	},
	{
		"internal/runtime/maps/runtime_alg.go", "hashkey[i] = uintptr(bootstrapRand())",
		"hashkey[i] = uintptr(uint64(i+1) * 0x9e3779b97f4a7c15)",
	},

	// Real time has no effect: there are no time slices, a bubble keeps its processor during a
	// system call, and a mutex never enters starvation mode.
	{"runtime/proc.go", "forcePreemptNS <= now {\n\t\t\tpreemptone(pp)", "forcePreemptNS <= now {"},
	{
		"runtime/proc.go", "!sysretake && int64(pd.syscalltick) != syst {",
		"thread.gp.bubble != nil || !sysretake && int64(pd.syscalltick) != syst {",
	},
	{"internal/sync/mutex.go", "starvationThresholdNs = 1e6", "starvationThresholdNs = 1e18"},

	// Background goroutines do not reorder a bubble's. They neither displace the goroutine that
	// runs next, nor decide when one that has yielded gets its turn.
	{"runtime/proc.go", "if !haveSysmon && next {", "if gp.bubble == nil && next {"},
	{"runtime/proc.go", "if pp.schedtick%61 == 0 &&", "if false &&"},
}

type seeder interface{ SeedRuntime(uint64) }

// Active reports whether this program was built with the patches.
func Active() bool {
	_, ok := any(new(runtime.MemStats)).(seeder)
	return ok
}

// Seed seeds the runtime. Without the patches, it does nothing.
func Seed(seed uint64) {
	if s, ok := any(new(runtime.MemStats)).(seeder); ok {
		s.SeedRuntime(seed)
	}
}

// WriteOverlay writes the patched files to dir, and returns a file for the go command's -overlay
// flag. It fails if a patch does not fit the installed version of Go.
func WriteOverlay(ctx context.Context, dir string) (string, error) {
	goroot, err := exec.CommandContext(ctx, "go", "env", "GOROOT").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOROOT: %w", err)
	}
	src := filepath.Join(strings.TrimSpace(string(goroot)), "src")
	files, err := apply(src, patches)
	if err != nil {
		return "", err
	}
	files["runtime/seeded.go"] = generator
	replace := make(map[string]string)
	for name, text := range files {
		file := filepath.Join(dir, strings.ReplaceAll(name, "/", "_"))
		replace[filepath.Join(src, name)] = file
		err = errors.Join(err, os.WriteFile(file, []byte(text), 0o666))
	}
	text, _ := json.Marshal(map[string]any{"Replace": replace}) // strings always marshal
	overlay := filepath.Join(dir, "seeded.json")
	return overlay, errors.Join(err, os.WriteFile(overlay, text, 0o666))
}

// apply returns the patched texts of files in the directory src, by name.
func apply(src string, patches []patch) (map[string]string, error) {
	files := make(map[string]string)
	for _, p := range patches {
		if files[p.file] == "" {
			text, err := os.ReadFile(filepath.Join(src, p.file))
			if err != nil {
				return nil, err
			}
			files[p.file] = string(text)
		}
		if n := strings.Count(files[p.file], p.old); n != 1 {
			return nil, fmt.Errorf("%s has %q %d times, want once: update package seededrt "+
				"for this version of Go", p.file, p.old, n)
		}
		files[p.file] = strings.Replace(files[p.file], p.old, p.new, 1)
	}
	return files, nil
}
