package job

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/warlock-go/warlock/internal/test/child"
)

// No test of this package is parallel: Run takes every new child of the test binary for a
// process of its job.
func TestMain(m *testing.M) {
	if IsGuard() {
		Guard()
		syscall.Exit(0) // os.Exit would let the race detector sleep for a second
	}
	signal.Notify(make(chan os.Signal, 1), unix.SIGHUP) // children would inherit nohup's SIG_IGN
	os.Exit(m.Run())
}

func guardCommand() *exec.Cmd {
	cmd := child.Self("")
	cmd.Args = []string{guardName}
	cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true}
	return cmd
}

// startGroup starts a process that leads a group and sleeps.
func startGroup(t *testing.T) (p *child.Process, group int) {
	cmd := exec.Command("sleep", "1000")
	cmd.SysProcAttr = &unix.SysProcAttr{Setpgid: true}
	return child.Start(t, cmd), cmd.Process.Pid
}

// wantKilledBy waits for p to exit, and checks which signal killed it.
func wantKilledBy(t *testing.T, p *child.Process, want syscall.Signal) {
	t.Helper()
	p.Wait()
	if got := p.Cmd.ProcessState.Sys().(syscall.WaitStatus).Signal(); got != want {
		t.Errorf("the process was killed by %q, want %q", got, want)
	}
}

// treeOf returns a tree that has only group. It needs the real session, which a guard would
// otherwise take for a step, and kill.
func treeOf(group int) *tree {
	session, _ := unix.Getsid(0)
	return &tree{Supervisor: -1, Session: session, Mark: "NO_SUCH=1", Groups: []int{group}}
}

// message returns the line that tells a guard about t.
func message(t *tree) string {
	text, _ := json.Marshal(t)
	return fmt.Sprintf("tree %s\n", text)
}

func TestGuardKills(t *testing.T) {
	for name, order := range map[string]func(guard *child.Process, unstarted *tree, group int){
		"when its parent is gone": func(guard *child.Process, _ *tree, group int) {
			guard.Send(message(treeOf(group)))
			guard.CloseInput()
		},
		"at the deadline": func(guard *child.Process, _ *tree, group int) {
			guard.Send(message(treeOf(group)) + "deadline 1")
		},
		"an unreported group": func(guard *child.Process, unstarted *tree, _ int) {
			guard.Send(message(unstarted) + "deadline 1")
		},
	} {
		t.Run(name, func(t *testing.T) {
			unstarted := newTree()
			p, group := startGroup(t)
			order(child.Start(t, guardCommand()), unstarted, group)
			wantKilledBy(t, p, unix.SIGKILL)
		})
	}
}

func TestGuardSpares(t *testing.T) {
	later := fmt.Sprintf("deadline %d\n", monotonic()+int64(time.Hour))
	for name, input := range map[string]func(tree string) string{
		"after its dismissal":          func(tree string) string { return tree + "done\n" },
		"others if its parent is gone": func(string) string { return "" },

		// A guard that was stopped finds an expired deadline followed by a later one.
		// The padding puts the expired one at the end of its buffer, so that the later
		// one is still unread.
		"a group whose lease was extended": func(tree string) string {
			const buffer = 4096
			stale := tree + "deadline 1\n"
			return strings.Repeat("\n", buffer-len(stale)) + stale + later + "done\n"
		},
	} {
		t.Run(name, func(t *testing.T) {
			p, group := startGroup(t)
			r, w := pipe(t)
			fmt.Fprint(w, input(message(treeOf(group))))
			w.Close()
			cmd := guardCommand()
			cmd.Stdin = r
			child.Start(t, cmd).WantExit(0)
			_ = p.Cmd.Process.Signal(unix.SIGTERM) // fails if the guard has killed it
			wantKilledBy(t, p, unix.SIGTERM)
		})
	}
}

// The reader of a pipe that warlock has inherited must not have to wait for the guard.
func TestGuardClosesInheritedFiles(t *testing.T) {
	r, w := pipe(t)
	cmd := guardCommand()
	cmd.ExtraFiles = []*os.File{nil, nil, w} // after the tripwire
	child.Start(t, cmd)
	w.Close()
	_ = r.SetReadDeadline(time.Now().Add(child.Limit))
	if _, err := io.ReadAll(r); err != nil {
		t.Error(err)
	}
}

func TestDeadGuardIsReplaced(t *testing.T) {
	p, group := startGroup(t)
	r, w := pipe(t)
	r.Close()
	j := &job{lease: newLease().Lease, guard: &guard{pipe: w}, tree: treeOf(group)}
	j.check(time.Now())
	j.guard.pipe.Close() // as the death of this process would
	wantKilledBy(t, p, unix.SIGKILL)
}
