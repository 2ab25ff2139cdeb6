// Package install tests that users can install each part of the project.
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

// TestInstall installs the last commit of this checkout, ignoring uncommitted changes. It
// needs the git history, because otel and the command require an older commit of the library.
func TestInstall(t *testing.T) {
	user := newUserEnv(t)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("If otel or the command does not build, the library commit that its go.mod " +
				"requires is too old: run .ci/require.")
		}
	})
	server := redistest.Start(t)
	url := "redis://" + server.Addr + "?dial_timeout=1m&read_timeout=1m"
	for _, c := range []struct{ program, path, prints string }{
		{"library", module, "held by another: true"},
		{"otel", module + "/otel", "warlock.lock.wait.duration"},
	} {
		t.Run(c.program, func(t *testing.T) {
			user.dir = t.TempDir()
			source, err := os.ReadFile(filepath.Join("testdata", c.program, "main.go"))
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(user.dir, "main.go"), source, 0o600); err != nil {
				t.Fatal(err)
			}
			user.run(t, "go", "mod", "init", "example.com/service")
			user.run(t, "go", "get", c.path+"@latest")
			user.run(t, "go", "mod", "tidy")
			if got := user.run(t, "go", "run", ".", server.Addr); !strings.Contains(got, c.prints) {
				t.Errorf("the output does not contain %q:\n%s", c.prints, got)
			}
		})
	}
	t.Run("command", func(t *testing.T) {
		user.dir = t.TempDir()
		user.run(t, "go", "install", module+"/cmd/warlock@latest")
		got := user.run(t, filepath.Join(user.bin, "warlock"), "run", "--redis", url,
			"--ttl", "1h", "invoice:43", "--", "sh", "-c", "echo locked $WARLOCK_KEY")
		if !strings.Contains(got, "locked invoice:43") {
			t.Errorf("the locked command printed %q", got)
		}
	})
}

// A userEnv runs commands like a user who has no checkout.
type userEnv struct {
	dir string // where commands run
	bin string // where go install puts programs
	env []string
}

// newUserEnv sets up an empty module cache and makes git fetch the project from
// this checkout. It skips the test in a shallow clone.
func newUserEnv(t *testing.T) *userEnv {
	t.Helper()
	checkout, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	shallow, err := exec.Command("git", "-C", checkout, "rev-parse",
		"--is-shallow-repository").Output()
	if string(shallow) != "false\n" {
		t.Skipf("this is not a full clone (%s%v): fetch the whole history", shallow, err)
	}
	home := t.TempDir()
	o := &userEnv{dir: home, bin: filepath.Join(home, "bin")}
	gitConfig := filepath.Join(home, "gitconfig")
	rules := fmt.Sprintf("[url %q]\n\tinsteadOf = https://%s\n[safe]\n\tdirectory = *\n",
		"file://"+checkout, module)
	if err := os.WriteFile(gitConfig, []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}
	// Third-party modules come from the current user's cache if possible.
	cache := strings.TrimSpace(o.run(t, "go", "env", "GOMODCACHE"))
	proxy := strings.TrimSpace(o.run(t, "go", "env", "GOPROXY"))
	o.env = append(os.Environ(),
		"GIT_CONFIG_GLOBAL="+gitConfig, "GIT_TERMINAL_PROMPT=0",
		"GOPRIVATE="+module, "GOWORK=off", "GOBIN="+o.bin,
		"GONOSUMDB=*", // avoids the network; cached modules are already verified
		"GOMODCACHE="+filepath.Join(home, "modules"),
		"GOPROXY=file://"+filepath.Join(cache, "cache", "download")+","+proxy,
		// -trimpath reuses build results across module caches, and -modcacherw
		// lets the test delete its module cache.
		"GOFLAGS="+os.Getenv("GOFLAGS")+" -trimpath -modcacherw",
	)
	return o
}

// run returns a command's standard output. It ends the test if the command fails.
func (o *userEnv) run(t *testing.T, name string, args ...string) string {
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
