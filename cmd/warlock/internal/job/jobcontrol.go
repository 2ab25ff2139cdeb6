//go:build unix

package job

import (
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// onStop handles the child pid being stopped by a signal, if it is the command or has outlived
// it. If it stopped because it needs the terminal, and this process is in the foreground, its
// group gets the terminal.
func (j *job) onStop(pid int, sig syscall.Signal) {
	group, _ := unix.Getpgid(pid)
	isLeftover := j.exited != nil && slices.Contains(j.tree.Groups, group)
	if pid != j.command && !isLeftover || j.suspended {
		return
	}
	j.stopped = true
	switch sig {
	case unix.SIGTTIN, unix.SIGTTOU:
		if !j.terminal.inForeground() {
			j.suspend(group, sig)
			return
		}
		j.foreground = group
		j.terminal.setForeground(group)
		j.forward(unix.SIGCONT)
	case unix.SIGTSTP:
		j.suspend(group, sig)
	}
}

// suspend stops this process after job control has stopped group, so that
// the shell sees its job as stopped. SIGCONT resumes both.
func (j *job) suspend(group int, sig syscall.Signal) {
	if orphaned() { // no shell could resume this group, so the kernel ignores such stops
		j.forward(unix.SIGCONT)
		return
	}
	j.suspended = true
	if j.terminal.reclaim(group) && sig == unix.SIGTSTP {
		j.ownTSTP = true
		_ = unix.Kill(0, unix.SIGTSTP) // stops the rest of a pipeline; this process catches it
	}
	_ = unix.Kill(unix.Getpid(), unix.SIGTTIN)
}

// orphaned reports whether this process's group is orphaned: it has no parent in
// its session that could resume it.
func orphaned() bool {
	own := unix.Getpgrp()
	session, _ := unix.Getsid(0)
	for pid := unix.Getppid(); pid > 0; pid = (process{pid: pid}).parent() {
		if group, err := unix.Getpgid(pid); err != nil || group == own {
			continue
		}
		sid, err := unix.Getsid(pid)
		return err != nil || sid != session
	}
	return true
}
