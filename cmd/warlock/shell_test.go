//go:build unix

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// install returns a new directory that contains the program as "warlock".
func install(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	if err := os.Symlink(child.Self("").Path, filepath.Join(dir, "warlock")); err != nil {
		t.Fatal(err)
	}
	return dir
}

// inShell returns a command that runs a shell with the program in its PATH.
func inShell(t *testing.T, s *redistest.Server, name string, args ...string) *exec.Cmd {
	t.Helper()
	redistest.Require(t, name)
	cmd := exec.Command(name, args...)
	cmd.Dir = install(t)
	cmd.Env = append(environment(s), "HOME="+cmd.Dir, "PATH="+cmd.Dir+":"+os.Getenv("PATH"))
	return cmd
}

// Bash splits words at colons, and special characters must be quoted.
func TestBashCompletesKeys(t *testing.T) {
	t.Parallel()
	const library = "/usr/share/bash-completion/bash_completion"
	if _, err := os.Stat(library); err != nil {
		t.Skip("bash-completion is not installed")
	}
	s := redistest.Start(t)
	hold(t, s, "invoice:42", "o")
	hold(t, s, "invent*", "o")
	cmd := inShell(t, s, "bash", "--noprofile", "--norc", "-i")
	cmd.Env = append(cmd.Env, "TERM=xterm")
	x := inTerminal(t, cmd)
	x.types("source " + library + "; source <(warlock completion bash); PS1='rea''dy> '\n")
	x.shows("ready> ")
	x.types("warlock top invoice:\t--bad\n")
	x.shows("warlock top invoice:42 --bad")
	x.shows("ready> ")
	x.types("warlock top inve\t--bad\n")
	x.shows(`warlock top invent\* --bad`)
	x.shows("ready> ")
}
