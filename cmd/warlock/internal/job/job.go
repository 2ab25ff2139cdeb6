//go:build unix

package job

import (
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Run runs c while l is valid, until all its processes have exited, and forwards to them what it
// receives on signals. The caller must have registered the channel for Signals. Run reaps all
// children of this process.
func Run(c Command, l Lease, signals chan os.Signal) (Outcome, error) {
	reaping.Lock()
	defer reaping.Unlock()

	j := &job{
		grace: c.Grace, onLeftovers: c.OnLeftovers,
		commandOnly: c.SignalCommandOnly, ignoreLeftovers: c.IgnoreLeftovers,
		lease: l, signals: signals, children: make(chan os.Signal, 1),
		terminal: openTerminal(), tree: newTree(), kill: unix.Kill,
	}
	defer j.terminal.close()
	signal.Notify(j.children, unix.SIGCHLD)
	defer signal.Stop(j.children)
	var err error
	if j.tripwire, err = newTripwire(); err == nil {
		defer j.tripwire.close()
		j.guard, err = startGuard(j.tripwire)
	}
	if err != nil {
		return Outcome{NotStarted: true}, fmt.Errorf("starting the guard process: %w", err)
	}
	outcome, err := j.run(c)
	j.tripwire.disarm() // not deferred: if this process panics, the job must end
	j.guard.dismiss()
	return outcome, err
}

// run starts c and supervises it, unless the lease or a signal comes first.
func (j *job) run(c Command) (Outcome, error) {
	// Arm the guard first, since this process may be stopped right after the start.
	j.guard.watch(j.tree)
	j.armGuard(j.lease.Deadline())
	if j.leaseIsEnding() { // while this process waited for another lock or was stopped
		return Outcome{NotStarted: true, LeaseEnded: true}, nil
	}
	if s, ok := pendingFatal(j.signals); ok {
		return Outcome{Status: 128 + int(s), NotStarted: true}, nil
	}
	if err := j.start(c); err != nil {
		return Outcome{NotStarted: true}, err
	}
	return j.supervise(), nil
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

// A job is a command and the processes that it starts. Only one goroutine uses it.
type job struct {
	grace           time.Duration
	onLeftovers     func(Leftovers)
	commandOnly     bool // see Command.SignalCommandOnly
	ignoreLeftovers bool // see Command.IgnoreLeftovers

	lease    Lease
	signals  chan os.Signal
	children chan os.Signal // receives SIGCHLD
	terminal *terminal
	tree     *tree
	guard    *guard
	tripwire tripwire
	kill     func(pid int, s syscall.Signal) error // unix.Kill, except in tests

	command     int              // the command's PID, which is also its process group
	exited      *unix.WaitStatus // the command's final status, or nil while it runs
	exitedAt    time.Time
	hadTerminal bool // the command was in the foreground when it exited
	reported    bool // onLeftovers was called

	termSignal syscall.Signal // the last signal that asked the job to exit, or 0
	leaseEnded bool           // the lease is lost or expiring, and SIGTERM was sent
	killAt     time.Time      // when to send SIGKILL, if leaseEnded
	killed     bool           // SIGKILL was sent

	foreground int  // the group that has the terminal or gets it back on SIGCONT, or 0
	stopped    bool // the job is stopped
	suspended  bool // job control stopped the job, and this process followed
	ownTSTP    bool // the SIGTSTP that suspend sent to this process is still due
}

// leaseIsEnding reports whether the lease is lost, or so close to its deadline that the job would
// be terminated.
func (j *job) leaseIsEnding() bool {
	select {
	case <-j.lease.Lost:
		return true
	default:
		return time.Until(j.lease.Deadline()) <= j.termMargin()
	}
}

// supervise handles signals and the lease until the job's processes have exited, or the command
// has and the others were killed.
func (j *job) supervise() Outcome {
	lost, steps := j.lease.Lost, time.NewTicker(stepPoll)
	defer steps.Stop()
	for {
		now := time.Now()
		next := j.check(now)
		if j.exited != nil {
			poll, found := j.checkLeftovers(now)
			if !found || j.killed {
				return j.finish(*j.exited)
			}
			next = earlier(next, poll)
		}
		select {
		case <-j.children:
			if len(j.signals) == 0 { // a signal goes first: the command may have got it too
				j.reap()
			}
		case s := <-j.signals:
			j.findSteps()
			j.forward(s.(syscall.Signal))
			j.findSteps() // see keepMembers
		case <-steps.C:
			j.findSteps()
		case <-lost:
			lost = nil
			j.terminate(time.Now())
		case <-time.After(time.Until(next)):
		}
	}
}

// requestsTermination reports whether s asks a program to exit.
func requestsTermination(s syscall.Signal) bool {
	return s == unix.SIGTERM || s == unix.SIGINT || s == unix.SIGHUP || s == unix.SIGQUIT
}

// signal sends a signal to the job's groups.
func (j *job) signal(s syscall.Signal) { j.signalGroups(j.tree.Groups, s) }

func (j *job) signalGroups(groups []int, s syscall.Signal) {
	for _, group := range groups {
		_ = j.kill(-group, s)
	}
}

// forward passes on a signal that this process has received.
func (j *job) forward(s syscall.Signal) {
	if requestsTermination(s) {
		j.tree.keepSteps()
		j.tree.keepMembers()
	}
	switch {
	case s == unix.SIGTSTP && j.ownTSTP: // sent by suspend; may arrive after SIGCONT
		j.ownTSTP = false
		return
	case s == unix.SIGCONT && j.suspended:
		j.suspended = false
		if j.foreground != 0 && j.terminal.inForeground() {
			j.terminal.setForeground(j.foreground)
		}
	case j.exited != nil && requestsTermination(s):
		j.endLeftovers(s)
		return
	}
	if j.commandOnly && j.exited == nil && IsFatal(s) && s != unix.SIGTSTP {
		_ = j.kill(j.command, s)
	} else {
		j.signal(s)
	}
	if requestsTermination(s) {
		j.termSignal = s
	}
	if j.stopped && IsFatal(s) {
		j.signal(unix.SIGCONT) // a stopped process would not handle s
	}
	j.stopped = j.stopped && s != unix.SIGCONT && !IsFatal(s)
}

// onExit records the command's final status. It takes back the terminal, so that Ctrl-C
// reaches this process while it waits for leftovers.
func (j *job) onExit(s unix.WaitStatus) {
	j.exited, j.exitedAt = &s, time.Now()
	j.hadTerminal, j.foreground = j.terminal.reclaim(j.command), 0
	if endedBySignal(s) && j.termSignal == 0 { // otherwise that signal has kept them
		j.tree.keepSteps()
	}
	if !s.Signaled() {
		return
	}
	if j.hadTerminal {
		j.terminal.restore()
	}
	if requestsTermination(s.Signal()) {
		j.termSignal = s.Signal()
	}
}

// finish converts the command's status s to an Outcome.
func (j *job) finish(s unix.WaitStatus) Outcome {
	j.terminal.reclaim(j.foreground) // a leftover may have needed it
	o := Outcome{Status: s.ExitStatus(), LeaseEnded: j.leaseEnded}
	if !s.Signaled() {
		return o
	}
	sig := s.Signal()
	if j.hadTerminal && (sig == unix.SIGINT || sig == unix.SIGQUIT) {
		_ = unix.Kill(0, sig) // the terminal would have signaled the shell's whole job
	}
	o.Status, o.Interrupted = 128+int(sig), j.hadTerminal && sig == unix.SIGINT
	return o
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
		if guard, err := startGuard(j.tripwire); err == nil {
			j.guard.dismiss()
			j.guard = guard
			j.guard.watch(j.tree)
			j.armGuard(deadline)
		}
	}
	if !j.leaseEnded && !now.Before(deadline.Add(-j.termMargin())) {
		j.terminate(now)
	}
	next = now.Add(j.lease.TTL / 10) // a renewal may have moved the deadline
	switch {
	case !j.leaseEnded:
		return earlier(next, deadline.Add(-j.termMargin()))
	case now.Before(j.killAt):
		return earlier(next, j.killAt)
	}
	j.signalAll(unix.SIGKILL)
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
	j.leaseEnded, j.termSignal = true, unix.SIGTERM
	j.killAt = earlier(now.Add(j.grace), j.lease.Deadline().Add(-j.killMargin()))
	j.signalAll(unix.SIGTERM)
	j.signal(unix.SIGCONT) // it may be stopped
}

// signalAll signals every process of the job. Their groups stay in the tree, so none can
// escape SIGKILL by losing its parent to SIGTERM.
func (j *job) signalAll(s syscall.Signal) {
	j.tree.add(j.tree.keepMembers())
	j.guard.watch(j.tree)
	j.signal(s)
	j.findSteps() // see keepMembers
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
