//go:build unix

package job

import (
	"os"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

// Signals are the signals that Run forwards to the command. The terminal also
// sends some of them directly to its foreground group.
var Signals = []os.Signal{
	unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2,
	unix.SIGCONT, unix.SIGWINCH,
}

// IsFatal reports whether s, one of Signals, kills a program that does not handle it.
func IsFatal(s os.Signal) bool { return s != unix.SIGCONT && s != unix.SIGWINCH }

// A terminal is this process's controlling terminal. It has one foreground process group
// at a time. A process in any other group is stopped if it reads from it.
type terminal struct {
	file  *os.File // nil if there is no controlling terminal
	own   int      // this process's group
	modes *term.State
}

func openTerminal() *terminal {
	t := &terminal{own: unix.Getpgrp()}
	file, err := os.OpenFile("/dev/tty", os.O_RDWR, 0)
	if err != nil {
		return t
	}
	t.file = file
	t.modes, _ = term.GetState(t.fd())
	return t
}

func (t *terminal) close() {
	if t.file != nil {
		t.file.Close()
	}
}

func (t *terminal) fd() int { return int(t.file.Fd()) }

// inForeground reports whether this process is in the foreground group.
func (t *terminal) inForeground() bool { return t.isForeground(t.own) }

// isForeground reports whether group is the foreground group.
func (t *terminal) isForeground(group int) bool {
	if t.file == nil {
		return false
	}
	current, err := unix.IoctlGetInt(t.fd(), unix.TIOCGPGRP)
	return err == nil && current == group
}

// isInteractive reports whether a command with these files should start in the
// foreground. In a pipeline, another program may be reading from the terminal, so
// the command gets it only when it needs it.
func (t *terminal) isInteractive(files [3]*os.File) bool {
	return t.inForeground() &&
		term.IsTerminal(int(files[0].Fd())) && term.IsTerminal(int(files[1].Fd()))
}

func (t *terminal) setForeground(group int) {
	_ = unix.IoctlSetPointerInt(t.fd(), unix.TIOCSPGRP, group)
}

// reclaim takes the terminal back from group, and reports whether group had it.
func (t *terminal) reclaim(group int) bool {
	if !t.isForeground(group) {
		return false
	}
	t.setForeground(t.own)
	return true
}

// restore resets the terminal modes to what they were before the command started.
func (t *terminal) restore() {
	if t.modes != nil {
		_ = term.Restore(t.fd(), t.modes)
	}
}
