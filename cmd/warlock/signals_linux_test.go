package main

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// brokenPipe returns a pipe whose reader has gone.
func brokenPipe(t *testing.T) *os.File {
	t.Helper()
	syscall.ForkLock.RLock() // a child that is being forked would keep the reader open
	defer syscall.ForkLock.RUnlock()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	t.Cleanup(func() { w.Close() })
	return w
}

func TestBrokenPipe(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	hold(t, s, "busy", "web")
	for _, c := range []struct {
		args   []string
		status int
	}{
		{[]string{"run", "--log", "--ttl", "10m", "k", "--", "sh", "-c", "exit 3"}, 3},
		{[]string{"run", "--ttl", "10m", "j", "--", "sh", "-c", "echo; exit 3"}, 141},
		{[]string{"run", "--try", "busy", "--", "true"}, exitTimeout},
		{[]string{"run", "--nonsense"}, exitUsage},
		{[]string{"ls"}, -1}, // it dies of the signal
	} {
		cmd, pipe := command(s, c.args...), brokenPipe(t)
		cmd.Stdout, cmd.Stderr = pipe, pipe
		child.Start(t, cmd).WantExit(c.status)
	}
}

// The kernel ignores a signal to process 1 unless it has a handler.
func TestSignalToProcessOne(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	hold(t, s, "k", "web")
	cmd := command(s, "wait", "--log", "k")
	cmd.SysProcAttr = pidNamespace(t)
	p := child.Start(t, cmd)
	p.Await("not free")
	p.Signal(syscall.SIGTERM)
	p.WantExit(143)
}

// If process 1 exited at the signal, the kernel would kill the command and leave its lock behind.
func TestProcessOneForwardsSignals(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	cmd := runScript(s, "trap 'exit 3' TERM; echo ready; while :; do sleep 0.1; done")
	cmd.SysProcAttr = pidNamespace(t)
	p := child.Start(t, cmd)
	p.Await("ready")
	p.Signal(syscall.SIGTERM)
	p.WantExit(3)
	wantLock(t, s, "k", 0, 0)
}

func TestSignalsReachGrandchildren(t *testing.T) {
	for _, signal := range []syscall.Signal{
		unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2,
	} {
		t.Run(unix.SignalName(signal), func(t *testing.T) {
			t.Parallel()
			p := child.Start(t,
				runScript(redistest.Start(t), "ulimit -c 0; "+parentAndChild+"; true"))
			_, sleeper := pids(t, p)
			p.Signal(signal)
			p.WantExit(128 + int(signal))
			waitGone(t, sleeper)
		})
	}
}

func TestCommandInheritsIgnoredSignals(t *testing.T) {
	t.Parallel()
	cmd := inShell(t, redistest.Start(t), "sh", "-c",
		`trap "" HUP; exec warlock run --ttl 10m k -- sh -c 'kill -HUP $$; exit 3'`)
	child.Start(t, cmd).WantExit(3)
}

// On TERM, a worker lets its child finish. Forwarding TERM would kill the child.
func TestSignalCommandOnly(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	const worker = `trap 'echo draining' TERM; exec 3<&0
		sh -c 'echo working; read line; exit 3' <&3 & wait $!; wait $!`
	p := child.Start(t, command(s, "run", "--ttl", "10m", "--signal-command-only", "k", "--",
		"bash", "-c", worker))
	p.Await("working")
	p.Signal(unix.SIGTERM)
	p.Await("draining")
	wantLock(t, s, "k", 1, 0)
	p.Send("finish")
	p.WantExit(3)
	wantLock(t, s, "k", 0, 0)
}

// pidNamespace returns attributes that make a child process 1, or skips the test.
func pidNamespace(t *testing.T) *syscall.SysProcAttr {
	t.Helper()
	namespace := &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID}
	if os.Getuid() != 0 {
		namespace.Cloneflags |= unix.CLONE_NEWUSER
	}
	if err := (&exec.Cmd{Path: "/bin/true", SysProcAttr: namespace}).Run(); err != nil {
		t.Skipf("this system does not allow a PID namespace: %v", err)
	}
	return namespace
}

// In a container, warlock is process 1, and adopts every orphan.
func TestProcessOneReapsOrphans(t *testing.T) {
	t.Parallel()
	namespace := pidNamespace(t)
	s := redistest.Start(t)
	m := hold(t, s, "k", "web")
	// The first orphan imitates one left by an exec probe. It exits while warlock waits.
	cmd := inShell(t, s, "sh", "-c", `exec 3<&0; (read line <&3 &)
		exec warlock run --ttl 10m k -- sh -c '
			for i in 1 2 3 4 5 6 7 8 9; do (exit 9 &); done; echo ready; read line; exit 3'`)
	cmd.SysProcAttr = namespace
	p := child.Start(t, cmd)
	wantChildren := func(n int) {
		t.Helper()
		has := func() bool { return len(childrenOf(p.Cmd.Process.Pid)) == n }
		redistest.Eventually(t, has, "process 1 has %d children", n)
	}
	wantLock(t, s, "k", 1, 1)
	wantChildren(1)
	p.Send("end the orphan")
	wantChildren(0)
	m.Unlock()
	p.Await("ready")
	wantChildren(2) // the command and the guard
	p.Send("end the command")
	p.WantExit(3)
}
