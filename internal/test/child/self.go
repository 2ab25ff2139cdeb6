package child

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

const roleVar = "WARLOCK_TEST_ROLE"

// Role returns the role that Self or Rerun gave this process, or "" in an ordinary test run.
func Role() string { return os.Getenv(roleVar) }

// Self returns a command that runs the test binary in role, for TestMain to act on. Each
// element of env has the form "NAME=value" and is added to the environment.
func Self(role string, env ...string) *exec.Cmd {
	binary, err := os.Executable()
	cmd := exec.Command(binary)
	if err != nil {
		cmd.Err = err
	}
	// By default the race detector sleeps for a second before the process exits.
	race := "GORACE=" + os.Getenv("GORACE") + " atexit_sleep_ms=0"
	cmd.Env = append(append(os.Environ(), race, roleVar+"="+role), env...)
	return cmd
}

// Rerun starts a process that runs only the current test, verbosely. There, Role returns
// the name of the test. The elements of env are added to the environment.
func Rerun(tb testing.TB, env ...string) *Process {
	tb.Helper()
	pattern := strings.ReplaceAll(regexp.QuoteMeta(tb.Name()), "/", "$/^")
	cmd := Self(tb.Name(), env...)
	cmd.Args = append(cmd.Args, "-test.v", "-test.run=^"+pattern+"$")
	return Start(tb, cmd)
}
