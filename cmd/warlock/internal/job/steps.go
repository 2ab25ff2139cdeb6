//go:build unix

package job

import (
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A step is a process of the job that has a session of its own, as under su(1) or "setsid -w". Once
// its parent has died, it looks like a daemon. So whatever belongs to the job is recorded just
// before this process or the guard sends it a signal to exit, and stays in the job from then on.
// A step escapes only if it is forked and gets its session between that look and the signal.
//
// A signal from the terminal or from another process comes without notice. For those, steps are
// also looked for at this interval.
const stepPoll = time.Second

// findSteps updates the job's steps. If the command has just exited, the look may have missed its
// steps, so the previous one stands.
func (j *job) findSteps() {
	running, members := j.exited == nil, j.tree.members()
	j.reap()
	if !running || j.exited == nil {
		j.tree.setSteps(members)
		j.guard.watch(j.tree)
	}
}

// endedBySignal reports whether a command with status s has died of a signal, or reports one as a
// shell does, with 128 + n. Other such statuses are too ambiguous: 129 is a usage error of git.
func endedBySignal(s unix.WaitStatus) bool {
	n := syscall.Signal(s.ExitStatus() - 128)
	return s.Signaled() || n == unix.SIGINT || n == unix.SIGKILL || n == unix.SIGTERM
}

// setSteps records the other sessions of members. It forgets the kept sessions that are empty,
// since their numbers can be reused.
func (t *tree) setSteps(members []process) {
	t.Steps = nil
	for _, p := range members {
		t.Steps = t.withSession(t.Steps, p.session)
	}
	t.Kept = slices.DeleteFunc(t.Kept, func(s int) bool { return !slices.Contains(t.Steps, s) })
}

// keepSteps makes the steps of the last look stay in the job.
func (t *tree) keepSteps() {
	for _, session := range t.Steps {
		t.Kept = t.withSession(t.Kept, session)
	}
}

// keepMembers makes the job's processes stay in it, and returns them. It also keeps the sessions
// that they may be about to start. Their numbers can be reused, so look again after the signal.
func (t *tree) keepMembers() []process {
	members := t.members()
	for _, p := range members {
		t.Kept = t.withSession(t.Kept, p.session)
		t.Kept = t.withSession(t.Kept, p.pid)
	}
	return members
}

// withSession adds session to a set, unless it is unknown or the supervisor's.
func (t *tree) withSession(set []int, session int) []int {
	if session <= 0 || session == t.Session || slices.Contains(set, session) {
		return set
	}
	return append(set, session)
}
