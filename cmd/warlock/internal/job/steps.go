//go:build unix

package job

import "time"

// A step is a process of the job that has a session of its own, as under su(1) or "setsid -w". Once
// its parent has died, it looks like a daemon. So the job's steps are found before a signal can
// kill their parents, and kept in the job from then on.
//
// That is exact for a signal that this process forwards, and for the guard's SIGKILL. One from the
// terminal or from another process comes without notice, so steps are also looked for regularly.
const stepPoll = time.Second

// findSteps updates the job's steps.
func (j *job) findSteps() {
	members := j.tree.members()
	if j.exited == nil {
		j.reap()
		if j.exited != nil { // members may lack its steps, which onExit has kept
			members = j.tree.members()
		}
	}
	j.tree.setSteps(members)
	j.guard.watch(j.tree)
}

// keepSteps makes the steps that were last found stay in the job, even if their parents die.
func (j *job) keepSteps() {
	j.tree.keepSteps()
	j.guard.watch(j.tree)
}
