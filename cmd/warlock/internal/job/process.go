//go:build unix

package job

import (
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// start starts the command in its own process group, in the foreground if it is
// interactive.
func (j *job) start(c Command) (err error) {
	attr := &unix.SysProcAttr{Setpgid: true}
	if j.terminal.isInteractive(c.Files) {
		attr.Foreground, attr.Ctty = true, j.terminal.fd()
	}
	if j.terminal.file != nil {
		signal.Notify(j.signals, unix.SIGTSTP)
	}
	c.Env = append(c.Env, j.tree.Mark)
	j.command, err = spawn(c, attr)
	signal.Ignore(unix.SIGTTOU) // to take the terminal back; too late for the child to inherit
	if err != nil {
		if attr.Foreground { // the child may have taken the terminal before it failed
			j.terminal.setForeground(j.terminal.own)
		}
		return err
	}
	if attr.Foreground {
		j.foreground = j.command
	}
	j.tripwire.arm(j.command)
	j.tree.Groups = []int{j.command}
	j.guard.watch(j.tree)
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
	line, err := FirstLine(path)
	return err == nil && !strings.Contains(line, "\x00") && !strings.HasPrefix(line, "\x7fELF")
}

// reap handles every child that has exited or stopped: the command, and adopted orphans.
func (j *job) reap() {
	for {
		var s unix.WaitStatus
		switch pid, _ := unix.Wait4(anyChild, &s, unix.WNOHANG|unix.WUNTRACED, nil); {
		case pid <= 0:
			return
		case s.Stopped():
			j.onStop(pid, s.StopSignal())
		case pid == j.command && j.exited == nil:
			j.onExit(s)
		}
	}
}

// anyChild makes wait4(2) wait for any child.
const anyChild = -1

// reaping is held during Run, so that ReapOrphans cannot take the exit status of its children.
var reaping sync.Mutex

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
