// Package install tests that each part of the project can be installed from
// outside, as its users do it.
package install

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

const module = "github.com/warlock-go/warlock"

// TestInstall installs the last commit of this checkout, not what has changed
// since. It needs the history of the checkout: otel and the command require an
// older commit of the library.
func TestInstall(t *testing.T) {
	from := newOutside(t)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("If otel or the command does not build, the commit of the library that its go.mod " +
				"requires lacks something: run .ci/require.")
		}
	})
	server := redistest.Start(t)
	url := "redis://" + server.Addr + "?dial_timeout=1m&read_timeout=1m"
	for _, c := range []struct{ program, of, prints string }{
		{"library", module, "taken by another: true"},
		{"otel", module + "/otel", "warlock.lock.wait.duration"},
	} {
		t.Run(c.program, func(t *testing.T) {
			from.dir = t.TempDir()
			source, err := os.ReadFile(filepath.Join("testdata", c.program, "main.go"))
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(from.dir, "main.go"), source, 0o600); err != nil {
				t.Fatal(err)
			}
			from.run(t, "go", "mod", "init", "example.com/service")
			from.run(t, "go", "get", c.of+"@latest")
			from.run(t, "go", "mod", "tidy")
			if got := from.run(t, "go", "run", ".", server.Addr); !strings.Contains(got, c.prints) {
				t.Errorf("the program prints no %q:\n%s", c.prints, got)
			}
		})
	}
	t.Run("command", func(t *testing.T) {
		from.dir = t.TempDir()
		from.run(t, "go", "install", module+"/cmd/warlock@latest")
		got := from.run(t, filepath.Join(from.bin, "warlock"), "run", "--redis", url,
			"--ttl", "1h", "invoice:43", "--", "sh", "-c", "echo locked $WARLOCK_KEY")
		if !strings.Contains(got, "locked invoice:43") {
			t.Errorf("the command under the lock prints %q", got)
		}
	})
}

// An outside runs commands as somebody who has no checkout.
type outside struct {
	dir string // where commands run
	bin string // where go install puts programs
	env []string
}

// newOutside gives Go a cache of modules without this project, and has git take
// the project from this checkout. It skips the test if the history is missing.
func newOutside(t *testing.T) *outside {
	t.Helper()
	checkout, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	shallow, err := exec.Command("git", "-C", checkout, "rev-parse", "--is-shallow-repository").Output()
	if string(shallow) != "false\n" {
		t.Skipf("the history of this checkout is not whole (%s%v): fetch all of it", shallow, err)
	}
	home := t.TempDir()
	o := &outside{dir: home, bin: filepath.Join(home, "bin")}
	gitConfig := filepath.Join(home, "gitconfig")
	rules := fmt.Sprintf("[url %q]\n\tinsteadOf = https://%s\n[safe]\n\tdirectory = *\n", "file://"+checkout, module)
	if err := os.WriteFile(gitConfig, []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}
	// Modules of others come from the cache of this user where it has them.
	cache := strings.TrimSpace(o.run(t, "go", "env", "GOMODCACHE"))
	proxy := strings.TrimSpace(o.run(t, "go", "env", "GOPROXY"))
	o.env = append(os.Environ(),
		"GIT_CONFIG_GLOBAL="+gitConfig, "GIT_TERMINAL_PROMPT=0",
		"GOPRIVATE="+module, "GOWORK=off", "GOBIN="+o.bin,
		"GONOSUMDB=*", // it needs the network, and has verified what is in the cache
		"GOMODCACHE="+filepath.Join(home, "modules"),
		"GOPROXY=file://"+filepath.Join(cache, "cache", "download")+","+proxy,
		// -trimpath finds in the build cache what was built from another cache
		// of modules, and -modcacherw lets the test delete its own.
		"GOFLAGS="+os.Getenv("GOFLAGS")+" -trimpath -modcacherw",
	)
	return o
}

// run returns what a command prints. A command that fails ends the test.
func (o *outside) run(t *testing.T, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Env = o.dir, o.env
	var errors strings.Builder
	cmd.Stderr = &errors
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &errors)
	}
	return string(out)
}
