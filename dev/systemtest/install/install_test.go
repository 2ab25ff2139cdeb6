// Package install tests that users can install each part of the project.
package install

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	module   = "github.com/warlock-go/warlock"
	checkout = "../../.."
)

// TestInstall installs the last commit of this checkout, ignoring uncommitted changes. It
// needs the git history, because otel and the command require an older commit of the library.
func TestInstall(t *testing.T) {
	user := newUserEnv(t)
	server := redistest.Start(t)
	for _, c := range []struct{ program, path, prints string }{
		{"library", module, "held by another: true"},
		{"otel", module + "/otel", "warlock.lock.wait.duration"},
	} {
		t.Run(c.program, func(t *testing.T) {
			user.copyFrom(t, filepath.Join("testdata", c.program))
			user.run(t, "go", "mod", "init", "example.com/service")
			user.run(t, "go", "get", c.path+"@latest")
			user.run(t, "go", "mod", "tidy")
			if got := user.run(t, "go", "run", ".", server.Addr); !strings.Contains(got, c.prints) {
				t.Errorf("the output does not contain %q:\n%s", c.prints, got)
			}
		})
	}
	t.Run("example", func(t *testing.T) {
		user.copyFrom(t, filepath.Join(checkout, "examples", "http"))
		page, err := os.ReadFile(filepath.Join(user.dir, "README.md"))
		if err != nil {
			t.Fatal(err)
		}
		commands := copyCommands.FindSubmatch(page)
		if commands == nil {
			t.Fatal("the example's README does not say how to copy it")
		}
		user.run(t, "sh", "-e", "-c", string(commands[1]))
	})
	t.Run("command", func(t *testing.T) {
		user.dir = t.TempDir()
		user.run(t, "go", "install", module+"/cmd/warlock@latest")
		url := "redis://" + server.Addr + "?dial_timeout=1m&read_timeout=1m"
		got := user.run(t, filepath.Join(user.bin, "warlock"), "run", "--redis", url,
			"--ttl", "1h", "invoice:43", "--", "sh", "-c", "echo locked $WARLOCK_KEY")
		if !strings.Contains(got, "locked invoice:43") {
			t.Errorf("the locked command printed %q", got)
		}
	})
}

var copyCommands = regexp.MustCompile("(?s)## Copy it\n.*?```sh\n(.*?)```")

// The go command finds a commit only on a branch. A pull request is checked out without one.
func TestPublishWithoutABranch(t *testing.T) {
	git := &userEnv{dir: t.TempDir()}
	git.run(t, "git", "init", "-q")
	git.run(t, "git", "checkout", "-q", "-b", "topic")
	git.run(t, "git", "-c", "user.name=test", "-c", "user.email=test@example.com",
		"-c", "commit.gpgsign=false", "commit", "-q", "--allow-empty", "-m", "test")
	git.run(t, "git", "checkout", "-q", "--detach")
	git.run(t, "git", "branch", "-q", "-D", "topic")
	head := strings.TrimSpace(git.run(t, "git", "rev-parse", "HEAD"))

	got := git.run(t, "git", "ls-remote", git.publish(t, git.dir))
	if want := head + "\tHEAD\n" + head + "\trefs/heads/main\n"; got != want {
		t.Errorf("published\n%swant\n%s", got, want)
	}
}

// A userEnv runs commands like a user who has no checkout.
type userEnv struct {
	dir string // where commands run
	bin string // where go install puts programs
	env []string
}

// newUserEnv sets up an empty module cache and makes git fetch the project from a copy of
// this checkout. It skips the test in a shallow clone.
func newUserEnv(t *testing.T) *userEnv {
	t.Helper()
	shallow, err := exec.Command("git", "rev-parse", "--is-shallow-repository").Output()
	if string(shallow) != "false\n" {
		t.Skipf("this is not a full clone (%s%v): fetch the whole history", shallow, err)
	}
	home := t.TempDir()
	o := &userEnv{dir: home, bin: filepath.Join(home, "bin")}
	gitConfig := filepath.Join(home, "gitconfig")
	rules := fmt.Sprintf("[url %q]\n\tinsteadOf = https://%s\n",
		"file://"+o.publish(t, checkout), module)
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

// publish returns a new repository whose only branch is at the HEAD of the one in dir.
func (o *userEnv) publish(t *testing.T, dir string) string {
	t.Helper()
	source, err := filepath.Abs(dir)
	if err != nil {
		t.Fatal(err)
	}
	origin := t.TempDir()
	o.run(t, "git", "init", "-q", "--bare", origin)
	o.run(t, "git", "--git-dir", origin, "symbolic-ref", "HEAD", "refs/heads/main")
	o.run(t, "git", "--git-dir", origin, "fetch", "-q", "--no-tags", source, "HEAD:refs/heads/main")
	return origin
}

// copyFrom makes the next commands run in a copy of dir.
func (o *userEnv) copyFrom(t *testing.T, dir string) {
	t.Helper()
	o.dir = t.TempDir()
	if err := os.CopyFS(o.dir, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
}

// staleRequirement matches the errors that a required commit of the library causes if it lacks
// something, or was rebased away.
var staleRequirement = regexp.MustCompile(`undefined|unknown (revision|field)|does not contain`)

// run returns a command's standard output. It ends the test if the command fails.
func (o *userEnv) run(t *testing.T, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Env = o.dir, o.env
	var errors strings.Builder
	cmd.Stderr = &errors
	out, err := cmd.Output()
	if err != nil {
		if staleRequirement.MatchString(errors.String()) {
			t.Log("otel or the command may require the wrong commit of the library: run .ci/require")
		}
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &errors)
	}
	return string(out)
}
