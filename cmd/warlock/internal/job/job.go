//go:build unix

package job

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Run runs c while l is valid, and forwards what it receives on signals to the
// command. The caller must have registered the channel for Signals.
func Run(c Command, l Lease, signals chan os.Signal) (Outcome, error) {
	// On Linux the command is killed when the thread that started it ends.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	j := &job{
		grace: c.Grace, onLeftovers: c.OnLeftovers, lease: l, signals: signals,
		terminal: openTerminal(), kill: unix.Kill, commandOnly: c.SignalCommandOnly,
	}
	defer j.terminal.close()
	guard, err := startGuard()
	if err != nil {
		return Outcome{NotStarted: true}, fmt.Errorf("starting the guard process: %w", err)
	}
	j.guard = guard
	defer func() { j.guard.dismiss() }()
	// Arm the guard first, since this process may be stopped right after the start.
	j.armGuard(l.Deadline())
	if l.ended() { // while this process waited for another lock or was stopped
		return Outcome{NotStarted: true, LeaseEnded: true}, nil
	}
	if s, ok := pendingFatal(signals); ok {
		return Outcome{Status: 128 + int(s), NotStarted: true, TermRequested: true}, nil
	}
	if err := j.start(c); err != nil {
		return Outcome{NotStarted: true}, err
	}
	j.guard.watch(j.group)
	return j.supervise()
}

// pendingFatal returns the first fatal signal that is waiting in signals,
// discarding those before it.
func pendingFatal(signals <-chan os.Signal) (s syscall.Signal, ok bool) {
	for len(signals) > 0 {
		if s := <-signals; IsFatal(s) {
			return s.(syscall.Signal), true
		}
	}
	return 0, false
}

// A job is a running command. Only one goroutine uses it.
type job struct {
	grace       time.Duration
	onLeftovers func(names string)
	lease       Lease
	signals     chan os.Signal
	terminal    *terminal
	guard       *guard
	kill        func(pid int, s syscall.Signal) error // unix.Kill, except in tests

	commandOnly bool // see Command.SignalCommandOnly

	group     int // process group ID, which is also the command's PID
	states    <-chan unix.WaitStatus
	exited    *unix.WaitStatus // the command's final status, or nil while it runs
	leftovers leftovers        // what remains of the group after the command exits
	reportDue <-chan time.Time // fires when it is time to report the leftovers

	termRequested bool      // termination was requested, so wait for the whole group
	leaseEnded    bool      // the lease is lost or expiring, and SIGTERM was sent
	killAt        time.Time // when to send SIGKILL, if leaseEnded
	killed        bool      // SIGKILL was sent
	escaped       []int     // descendants that have left the group, tracked once leaseEnded

	foreground bool // the command has the terminal, or gets it back on SIGCONT
	stopped    bool // the command is stopped
	suspended  bool // job control stopped the command, and this process followed
	ownTSTP    bool // the SIGTSTP that suspend sent to this process is still due
}

// ended reports whether l is lost or has expired.
func (l Lease) ended() bool {
	select {
	case <-l.Lost:
		return true
	default:
		return !time.Now().Before(l.Deadline())
	}
}

// supervise handles signals and the lease until the command and its leftovers
// have exited.
func (j *job) supervise() (Outcome, error) {
	wake := time.NewTimer(0)
	defer wake.Stop()
	lost := j.lease.Lost
	for {
		select {
		case s, ok := <-j.states:
			switch {
			case !ok:
				return Outcome{}, errors.New("the command exited with an unknown status")
			case s.Stopped():
				j.onStop(s.StopSignal())
			default:
				j.exited, j.states, j.reportDue = &s, nil, time.After(leftoverReportDelay)
				j.termRequested = j.termRequested || s.Signaled() && requestsTermination(s.Signal())
				wake.Reset(0)
			}
		case s := <-j.signals:
			j.forward(s.(syscall.Signal))
		case <-lost:
			lost = nil
			j.terminate(time.Now())
			wake.Reset(0)
		case <-j.reportDue:
			if !j.leaseEnded && j.hasLeftovers() {
				j.onLeftovers(j.leftovers.names)
			}
		case <-j.leftovers.ended:
			j.leftovers = leftovers{}
			wake.Reset(0)
		case <-wake.C:
			next := j.check(time.Now())
			if j.exited != nil && !j.hasLeftovers() {
				return j.finish(*j.exited), nil
			}
			wake.Reset(time.Until(next))
		}
	}
}

// leftoverReportDelay is how long leftover processes may run before they are reported.
const leftoverReportDelay = time.Second

// leftovers are the processes that still run in a group after its leader has exited.
type leftovers struct {
	names string          // for display
	ended <-chan struct{} // closed when it is time to check again; nil if none run
}

// requestsTermination reports whether s asks a program to exit.
func requestsTermination(s syscall.Signal) bool {
	return s == unix.SIGTERM || s == unix.SIGINT || s == unix.SIGHUP || s == unix.SIGQUIT
}

// hasLeftovers reports whether the lock is still needed after the command has exited,
// because termination was requested and other processes of the job are still running.
func (j *job) hasLeftovers() bool {
	if !j.termRequested || j.killed {
		return false
	}
	if j.leaseEnded {
		j.escaped = findEscaped(j.group, j.escaped)
	}
	if j.leftovers.ended == nil {
		j.leftovers = findLeftovers(j.group)
	}
	return len(j.escaped) > 0 || j.leftovers.ended != nil
}

// signal sends a signal to the command's process group.
func (j *job) signal(s syscall.Signal) { _ = j.kill(-j.group, s) }

// forward forwards a signal to the command.
func (j *job) forward(s syscall.Signal) {
	switch {
	case s == unix.SIGTSTP && j.ownTSTP: // sent by suspend; may arrive after SIGCONT
		j.ownTSTP = false
		return
	case s == unix.SIGCONT && j.suspended:
		j.suspended = false
		if j.foreground && j.terminal.inForeground() {
			j.terminal.setForeground(j.group)
		}
	}
	if j.commandOnly && j.exited == nil && IsFatal(s) && s != unix.SIGTSTP {
		_ = j.kill(j.group, s)
	} else {
		j.signal(s)
	}
	j.termRequested = j.termRequested || requestsTermination(s)
	if j.stopped && IsFatal(s) {
		j.signal(unix.SIGCONT) // a stopped process would not handle s
	}
	j.stopped = j.stopped && s != unix.SIGCONT && !IsFatal(s)
}

// onStop handles the command being stopped by a signal. If it stopped because it needs
// the terminal, and this process is in the foreground, it gets the terminal.
func (j *job) onStop(sig syscall.Signal) {
	j.stopped = true
	switch sig {
	case unix.SIGTTIN, unix.SIGTTOU:
		if !j.terminal.inForeground() {
			j.suspend(sig)
			return
		}
		j.foreground = true
		j.terminal.setForeground(j.group)
		j.forward(unix.SIGCONT)
	case unix.SIGTSTP:
		j.suspend(sig)
	}
}

// suspend stops this process after job control has stopped the command, so that
// the shell sees its job as stopped. SIGCONT resumes both.
func (j *job) suspend(sig syscall.Signal) {
	if orphaned() { // no shell could resume this group, so the kernel ignores such stops
		j.forward(unix.SIGCONT)
		return
	}
	j.suspended = true
	if j.terminal.reclaim(j.group) && sig == unix.SIGTSTP {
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
	for pid := unix.Getppid(); pid > 0; pid = parentOf(pid) {
		if group, err := unix.Getpgid(pid); err != nil || group == own {
			continue
		}
		sid, err := unix.Getsid(pid)
		return err != nil || sid != session
	}
	return true
}

// finish takes back the terminal and converts the command's status s to an Outcome.
func (j *job) finish(s unix.WaitStatus) Outcome {
	hadTerminal := j.terminal.reclaim(j.group)
	if !s.Signaled() {
		return Outcome{
			Status: s.ExitStatus(), LeaseEnded: j.leaseEnded, TermRequested: j.termRequested,
		}
	}
	if hadTerminal {
		j.terminal.restore()
	}
	sig := s.Signal()
	if hadTerminal && (sig == unix.SIGINT || sig == unix.SIGQUIT) {
		_ = unix.Kill(0, sig) // the terminal would have signaled the shell's whole job
	}
	return Outcome{
		Status: 128 + int(sig), LeaseEnded: j.leaseEnded, TermRequested: j.termRequested,
		Interrupted: hadTerminal && sig == unix.SIGINT,
	}
}

// Interrupt kills this process with SIGINT, so that a shell loop around it ends too.
func Interrupt() {
	if isInit() { // PID 1 cannot be killed, and the runtime would exit with status 2
		return
	}
	signal.Reset(unix.SIGINT)
	_ = unix.Kill(unix.Getpid(), unix.SIGINT)
	<-time.After(time.Second) // another thread receives the signal
}

// check enforces the lease at time now, and returns when to check again.
func (j *job) check(now time.Time) (next time.Time) {
	deadline := j.lease.Deadline()
	if !j.armGuard(deadline) { // the guard has died
		if guard, err := startGuard(); err == nil {
			j.guard.dismiss()
			j.guard = guard
			j.guard.watch(j.group)
			j.armGuard(deadline)
		}
	}
	if !j.leaseEnded && !now.Before(deadline.Add(-j.termMargin())) {
		j.terminate(now)
	}
	next = now.Add(j.lease.TTL / 10) // a renewal may have moved the deadline
	if j.exited != nil && j.leaseEnded {
		next = earlier(next, now.Add(100*time.Millisecond)) // poll for newly escaped processes
	}
	switch {
	case !j.leaseEnded:
		return earlier(next, deadline.Add(-j.termMargin()))
	case now.Before(j.killAt):
		return earlier(next, j.killAt)
	}
	j.signalTree(unix.SIGKILL)
	j.killed = true
	return next
}

// armGuard sets the guard's deadline halfway between this process's own SIGKILL
// and the lease deadline. It reports whether the guard is alive.
func (j *job) armGuard(deadline time.Time) bool {
	return j.guard.setDeadline(deadline.Add(-j.killMargin() / 2))
}

// terminate sends SIGTERM and schedules SIGKILL, because the lease is lost or expiring.
func (j *job) terminate(now time.Time) {
	if j.leaseEnded {
		return
	}
	j.leaseEnded, j.termRequested = true, true
	j.killAt = earlier(now.Add(j.grace), j.lease.Deadline().Add(-j.killMargin()))
	j.signalTree(unix.SIGTERM)
	j.signal(unix.SIGCONT) // it may be stopped
}

// signalTree signals the group and the descendants that have left it.
func (j *job) signalTree(s syscall.Signal) {
	j.escaped = findEscaped(j.group, j.escaped)
	j.signal(s)
	signalAll(j.escaped, s)
}

func signalAll(pids []int, s syscall.Signal) {
	for _, pid := range pids {
		_ = unix.Kill(pid, s)
	}
}

// termMargin is how long before the deadline the command gets SIGTERM. A renewal is due
// when 2/3 of the TTL is left, so Redis has at least half the TTL to reply.
func (j *job) termMargin() time.Duration {
	return max(j.killMargin(), min(j.grace, j.lease.TTL/6))
}

// killMargin is how long before the deadline the command gets SIGKILL, which is
// not instant.
func (j *job) killMargin() time.Duration { return min(100*time.Millisecond, j.lease.TTL/50) }

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}
