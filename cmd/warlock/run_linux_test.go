package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests run the program as a process. Its timing is tested in run_test.go and in
// package job.

// runScript returns a command that runs a shell script under the lock k.
func runScript(s *redistest.Server, script string) *exec.Cmd {
	return command(s, "run", "--ttl", longTTL.String(), "k", "--", "sh", "-c", script)
}

// parentAndChild is a script that prints its PID and that of a sleeping child.
const parentAndChild = `sh -c 'echo $PPID $$; exec sleep 1000'`

// pids returns the PIDs that parentAndChild printed, once the child is sleeping.
func pids(t *testing.T, p *child.Process) (parent, sleeper int) {
	t.Helper()
	if _, err := fmt.Sscan(p.Line(), &parent, &sleeper); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if nameOf(sleeper) == "sleep" {
			_ = unix.Kill(sleeper, unix.SIGKILL)
		}
	})
	redistest.Eventually(t, func() bool { return nameOf(sleeper) == "sleep" }, "the child sleeps")
	return parent, sleeper
}

// nameOf returns the name of a process, or "" if it has ended.
func nameOf(pid int) string {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	before, state, _ := strings.Cut(string(stat), ") ")
	if strings.HasPrefix(state, "Z") || strings.HasPrefix(state, "X") {
		return ""
	}
	_, name, _ := strings.Cut(before, "(")
	return name
}

func waitGone(t *testing.T, pid int) {
	t.Helper()
	redistest.Eventually(t, func() bool { return nameOf(pid) == "" }, "process %d ends", pid)
}

// guardOf waits for the guard of p, and returns its process ID.
func guardOf(t *testing.T, p *child.Process) (guard int) {
	t.Helper()
	redistest.Eventually(t, func() bool {
		for _, guard = range childrenOf(p.Cmd.Process.Pid) {
			if nameOf(guard) == "warlock-guard" {
				return true
			}
		}
		return false
	}, "the guard runs")
	return guard
}

func TestProcessesTakeTurns(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	first := child.Start(t, runScript(s, `echo $WARLOCK_KEY; read line; echo $line >&2; exit 3`))
	first.Await("k\n")
	next := child.Start(t, runScript(s, "echo next; kill -9 $$"))
	wantLock(t, s, "k", 1, 1)
	if out := next.Stdout(); out != "" {
		t.Fatalf("a command ran without the lock: %q", out)
	}
	first.Send("input")
	first.WantExit(3)
	next.WantExit(137)
	if first.Stdout() != "k\n" || !strings.HasSuffix(first.Stderr(), "input\n") {
		t.Error("the command did not inherit warlock's standard streams")
	}
}

// childrenOf returns the children of a process, including zombies.
func childrenOf(pid int) (children []int) {
	tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, task := range tasks {
		list, _ := os.ReadFile(task)
		for id := range strings.FieldsSeq(string(list)) {
			n, _ := strconv.Atoi(id)
			children = append(children, n)
		}
	}
	return children
}

// A pipe, as in --password-file <(vault read ...), can be read only once.
func TestPasswordFromAPipe(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t, "--requirepass", "pw")
	child.Start(t, inShell(t, s, "sh", "-c", `mkfifo pipe; echo pw >pipe &
		exec warlock run --password-file pipe --ttl 10m k -- sh -c 'exit 3'`)).WantExit(3)
}

// The next holder must not run beside a step that has outlived its script.
func TestLockIsHeldForLeftovers(t *testing.T) {
	for _, launcher := range []string{"timeout 1000", "setsid -w"} {
		t.Run(launcher, func(t *testing.T) {
			t.Parallel()
			s := redistest.Start(t)
			p := child.Start(t,
				runScript(s, launcher+` sh -c 'trap "" TERM; echo go; read line'; true`))
			p.Await("go\n")
			p.Signal(unix.SIGTERM)
			p.Await(`holding lock "k" until these processes exit`)
			wantLock(t, s, "k", 1, 0)
			p.Send("finish")
			p.WantExit(143)
			wantLock(t, s, "k", 0, 0)
		})
	}
}

// A child that warlock inherits is not part of the job. This one waits for warlock to exit.
func TestInheritedChildIsNotAwaited(t *testing.T) {
	t.Parallel()
	child.Start(t, inShell(t, redistest.Start(t), "bash", "-c", `mkfifo log; set -m; cat log &
		exec warlock run --ttl 10m k -- sh -c 'exit 3' >log`)).WantExit(3)
}

// The guard finds a step that has only just started, and one that has no environment.
func TestGuardKillsOtherGroups(t *testing.T) {
	const step = "timeout 1000 " + parentAndChild
	for _, script := range []string{
		step + "; true", step + " &", "env -i setsid -w " + parentAndChild + "; true",
		"warlock run --ttl 10m nested -- setsid -w " + parentAndChild,
	} {
		t.Run(script, func(t *testing.T) {
			t.Parallel()
			p := child.Start(t, inShell(t, redistest.Start(t),
				"sh", "-c", `exec warlock run --ttl 10m k -- sh -c "$0"`, script))
			_, sleeper := pids(t, p)
			p.Kill()
			waitGone(t, sleeper)
		})
	}
}

func TestNoOrphans(t *testing.T) {
	for _, victims := range []string{"warlock", "warlock and its guard"} {
		t.Run(victims, func(t *testing.T) {
			t.Parallel()
			script := "trap 'echo signaled' WINCH; " + parentAndChild + " & wait; wait"
			p := child.Start(t, runScript(redistest.Start(t), script))
			parent, sleeper := pids(t, p)
			p.Signal(unix.SIGWINCH) // forwarded only after the guard knows the group
			p.Await("signaled")
			if victims != "warlock" {
				_ = unix.Kill(guardOf(t, p), unix.SIGKILL)
			}
			p.Kill()
			waitGone(t, sleeper)
			waitGone(t, parent)
		})
	}
}

// The result is the same if the short lease expires before the key is deleted.
func TestLostLockEndsTheProcess(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	p := child.Start(t, command(s, "run", "--ttl", "2s", "k", "--", "sh", "-c", "echo; exec cat"))
	redistest.Eventually(t, func() bool { return p.Stdout() != "" || p.Exited() }, "it starts")
	s.Do("DEL", "k")
	p.WantExit(exitLost)
	p.Await("lease")
}

// The daemon is started as the manual shows. A nested run becomes its parent.
func TestDaemonSurvives(t *testing.T) {
	const script = "trap 'echo looked' WINCH; (setsid " + parentAndChild + " &); " +
		"sleep 1000 & echo started >&2; wait; wait"
	const run = "warlock run --ttl 10m "
	for _, runs := range []string{run + "k", run + "k -- " + run + "nested"} {
		for _, signal := range []unix.Signal{unix.SIGTERM, unix.SIGKILL} {
			t.Run(runs+" "+unix.SignalName(signal), func(t *testing.T) {
				t.Parallel()
				p := child.Start(t, inShell(t, redistest.Start(t),
					"sh", "-c", "exec "+runs+` -- sh -c "$0"`, script))
				_, daemon := pids(t, p)
				guard := guardOf(t, p)
				p.Await("started")
				p.Signal(unix.SIGWINCH) // the last look may have seen the daemon with its parent
				p.Await("looked")
				p.Signal(signal)
				p.Wait()
				waitGone(t, guard)
				if nameOf(daemon) == "" {
					t.Error("the daemon was killed")
				}
			})
		}
	}
}

// The outer run is stopped while the nested one, which has adopted a daemon, waits for Redis.
func TestDaemonOfANestedRunThatIsEnding(t *testing.T) {
	t.Parallel()
	s, slow := redistest.Start(t), redistest.Start(t)
	p := child.Start(t, inShell(t, s, "sh", "-c",
		`exec warlock run --ttl 10m k -- warlock run --redis "$0" --ttl 10m k -- sh -c "$1"`,
		urlOf(slow), "echo $PPID; (setsid "+parentAndChild+" &); echo started >&2; read line"))
	nested, _ := strconv.Atoi(p.Line())
	_, daemon := pids(t, p)
	p.Await("started")
	slow.Pause()
	p.Send("exit")
	redistest.Eventually(t, func() bool {
		return !slices.ContainsFunc(childrenOf(nested), func(pid int) bool {
			return pid != daemon && nameOf(pid) != ""
		})
	}, "the nested run has no job and no guard")
	_ = p.Cmd.Process.Signal(unix.SIGTERM) // on a slow machine, it has exited already
	p.Wait()
	if nameOf(daemon) == "" {
		t.Error("the daemon was killed")
	}
}

// An idle helper keeps the lock, unless the flag that the message names is set.
func TestReleaseOnExit(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	const script = parentAndChild + " & read line; exit 3"
	p := child.Start(t, runScript(s, script))
	_, helper := pids(t, p)
	p.Send("exit")
	p.Await(fmt.Sprintf(`: "sleep 1000" (%d);`, helper))
	p.Await("use --release-on-exit\n")
	wantLock(t, s, "k", 1, 0)
	p.Signal(unix.SIGTERM)
	p.WantExit(3)

	cmd := runScript(s, script)
	cmd.Args = slices.Insert(cmd.Args, 2, "--release-on-exit")
	p = child.Start(t, cmd)
	_, helper = pids(t, p)
	guard := guardOf(t, p)
	p.Send("exit")
	p.WantExit(3)
	wantLock(t, s, "k", 0, 0)
	waitGone(t, guard)
	if nameOf(helper) == "" {
		t.Error("the helper was killed")
	}
}

// Only a job that has started keeps its minimum hold through a crash.
func TestMinHoldAfterAKill(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	run := func(keys ...string) *child.Process {
		args := append([]string{"run", "--ttl", longTTL.String(), "--min-hold", "23h"}, keys...)
		args = append(args, "--", "sh", "-c", "echo started; exec cat")
		return child.Start(t, command(s, args...))
	}
	hold(t, s, "b", "web")
	waiting, started := run("a", "b"), run("c", "d")
	wantLock(t, s, "b", 1, 1)
	started.Await("started")
	waiting.Kill()
	started.Kill()
	if a, c, d := s.TTL("a"), s.TTL("c"), s.TTL("d"); a > longTTL || min(c, d) < 22*time.Hour {
		t.Errorf("the keys last %v without a job, and %v and %v with one", a, c, d)
	}
}

// The guard still starts when the program's file is gone, as during an upgrade.
func TestProgramIsRemovedWhileItWaits(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	cmd, path := runScript(s, "exit 3"), filepath.Join(t.TempDir(), "warlock")
	// If this process wrote the copy, a parallel fork could keep it open for writing.
	child.Start(t, exec.Command("cp", cmd.Path, path)).WantExit(0)
	cmd.Path = path
	m := hold(t, s, "k", "web")
	p := child.Start(t, cmd)
	wantLock(t, s, "k", 1, 1)
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	m.Unlock()
	p.WantExit(3)
}

func TestOutputThatCannotBeWritten(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "k", "web")
		for _, line := range []string{"ls", "ls --json", "show k", "top --json", "man"} {
			program := &settings{source: sourceOf(s, urlOf(s))}
			got := program.execute(t.Context(), strings.Fields(line), nil, full, full)
			if got != exitOutput {
				t.Errorf("%s: status %d, want %d", line, got, exitOutput)
			}
		}
	})
}

// A password in the URL works, but does not appear in the process list.
func TestPasswordsAreNotInTheProcessList(t *testing.T) {
	t.Parallel()
	const word = "SECRET123"
	s := redistest.Start(t, "--requirepass", word)
	url := strings.Replace(urlOf(s), "//", "//:"+word+"@", 1)
	p := child.Start(t, command(s, "run", "--redis", url, "--ttl", "10m", "k", "--", "cat"))
	p.Send("locked")
	p.Await("locked")
	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.Cmd.Process.Pid))
	shown := string(line)
	if strings.Contains(shown, word) || !strings.Contains(shown, "--redis") {
		t.Errorf("the process list has %q, %v", shown, err)
	}
}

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
