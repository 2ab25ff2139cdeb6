//go:build unix

package job

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"sync"

	"golang.org/x/sys/unix"
)

// start starts the command in its own process group, in the foreground if it is
// interactive.
func (j *job) start(c Command) error {
	attr := procAttr()
	attr.Setpgid = true
	if j.terminal.isInteractive(c.Files) {
		attr.Foreground, attr.Ctty = true, j.terminal.fd()
		j.foreground = true
	}
	if j.terminal.file != nil {
		signal.Notify(j.signals, unix.SIGTSTP)
	}
	reaping.RLock()
	pid, err := spawn(c, attr)
	signal.Ignore(unix.SIGTTOU) // to take the terminal back; too late for the child to inherit
	if err != nil {
		reaping.RUnlock()
		if j.foreground { // the child may have taken the terminal before it failed
			j.terminal.setForeground(j.terminal.own)
		}
		return err
	}
	states := make(chan unix.WaitStatus)
	j.group, j.states = pid, states
	go func() {
		defer reaping.RUnlock()
		waitChild(pid, states)
	}()
	return nil
}

// spawn starts c. As execvp(3) does, it runs a script without a #! line with /bin/sh.
func spawn(c Command, attr *unix.SysProcAttr) (pid int, err error) {
	cmd := &exec.Cmd{Path: c.Path, Args: c.Args, Env: c.Env, SysProcAttr: attr}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.Files[0], c.Files[1], c.Files[2]
	switch err := cmd.Start(); {
	case errors.Is(err, unix.ENOEXEC) && isText(c.Path):
		c.Path, c.Args = "/bin/sh", append([]string{"sh", "--", c.Path}, c.Args[1:]...)
		return spawn(c, attr)
	case err != nil:
		return 0, err
	}
	return cmd.Process.Pid, nil
}

// isText reports whether a file may be a script, rather than a program for another machine.
// Like shells, it looks for a zero byte in the first line.
func isText(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	head := make([]byte, 128)
	n, _ := f.Read(head)
	line, _, _ := bytes.Cut(head[:n], []byte("\n"))
	return !bytes.Contains(line, []byte{0}) && !bytes.HasPrefix(line, []byte("\x7fELF"))
}

// waitChild sends each stop of the child pid to states, then its final status, and closes
// states. In PID 1 it also reaps all other children, in place of ReapOrphans.
func waitChild(pid int, states chan<- unix.WaitStatus) {
	defer close(states)
	awaited := pid
	if isInit() {
		awaited = anyChild
	}
	for {
		var s unix.WaitStatus
		switch changed, err := unix.Wait4(awaited, &s, unix.WUNTRACED, nil); {
		case err != nil && err != unix.EINTR: // already reaped
			return
		case changed == pid:
			states <- s
			if s.Exited() || s.Signaled() {
				return
			}
		}
	}
}

// anyChild makes wait4(2) wait for any child.
const anyChild = -1

// reaping is read-locked from the start of a command until it is reaped, so that ReapOrphans
// cannot take its exit status.
var reaping sync.RWMutex

// isInit reports whether this is PID 1, such as the first process in a container.
func isInit() bool { return os.Getpid() == 1 }

// ReapOrphans reaps children in the background if this process is PID 1. The kernel
// reparents every orphan to PID 1, where it stays a zombie until it is reaped.
func ReapOrphans() {
	if !isInit() {
		return
	}
	exited := make(chan os.Signal, 1)
	signal.Notify(exited, unix.SIGCHLD)
	go func() {
		for ; ; <-exited {
			reaping.Lock()
			for pid := 1; pid > 0; {
				pid, _ = unix.Wait4(anyChild, nil, unix.WNOHANG, nil)
			}
			reaping.Unlock()
		}
	}()
}
