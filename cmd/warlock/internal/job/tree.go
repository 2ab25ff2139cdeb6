//go:build unix

package job

import (
	"crypto/rand"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// A process is an entry in the process table.
type process struct{ pid, group, session int }

// A tree says which processes belong to a job: the command and all that descend from it,
// except daemons. A daemon is a process that has left the session and whose parent has exited,
// unless it was a step when the job was signaled (see steps.go).
//
// The supervisor adopts the job's orphans, so each member descends from one of its children.
// That trail ends if the supervisor is killed. The guard, which has a copy of the tree, then
// knows the orphans by a variable in their environment.
type tree struct {
	Supervisor int
	Session    int    // the supervisor's
	Mark       string // the variable, as NAME=VALUE
	Foreign    []int  // the groups of the supervisor, and of the children that it inherited

	// Groups are the process groups that get the job's signals. At first that is the command's
	// only, because a process that starts another group usually passes signals on to it.
	Groups []int

	// Steps are the other sessions in which the job had members at the last look. Kept are the
	// sessions whose processes are members, whatever has become of their parents.
	Steps, Kept []int
}

// newTree returns the tree of a job that this process is about to start.
func newTree() *tree {
	adoptOrphans()
	session, _ := unix.Getsid(0) // cannot fail for this process
	t := &tree{
		Supervisor: os.Getpid(), Session: session, Mark: "WARLOCK_JOB_" + rand.Text() + "=1",
		Foreign: []int{unix.Getpgrp()},
	}
	// A shell can leave us children, such as the tee in "warlock run ... > >(tee log)".
	if _, err := unix.Wait4(anyChild, nil, unix.WNOHANG, nil); err != unix.ECHILD {
		t.Foreign = append(t.Foreign, groupsOf(t.members())...)
	}
	return t
}

// members returns the job's processes. It finds none without a process table.
//
// The table is not read atomically, so it can lack a process that was just forked. But its
// parent is there, at least as a zombie, provided that the caller reaps nothing meanwhile.
func (t *tree) members() (members []process) {
	found := make(map[int]bool)
	add := func(p process) {
		if !found[p.pid] && !slices.Contains(t.Foreign, p.group) {
			found[p.pid] = true
			members = append(members, p)
		}
	}
	for _, p := range processes() {
		if slices.Contains(t.Groups, p.group) || slices.Contains(t.Kept, p.session) ||
			p.session == t.Session && (p.parent() == t.Supervisor || p.hasVariable(t.Mark)) {
			add(p)
		}
	}
	for i := 0; i < len(members); i++ {
		for _, child := range jobChildren(members[i]) {
			add(child)
		}
	}
	return members
}

// jobChildren returns the children of a member. If that is a nested "warlock run", it omits those
// in other sessions: its guard, and orphans that only it can tell from daemons.
func jobChildren(member process) []process {
	children := member.children()
	isDetached := func(p process) bool { return p.session != member.session }
	isGuard := func(p process) bool { return isDetached(p) && p.commandLine() == guardName }
	if slices.ContainsFunc(children, isGuard) {
		return slices.DeleteFunc(children, isDetached)
	}
	return children
}

// add adds the groups of processes to t.Groups, and returns the new ones.
func (t *tree) add(processes []process) []int {
	added := slices.DeleteFunc(groupsOf(processes), func(group int) bool {
		return slices.Contains(t.Groups, group)
	})
	t.Groups = append(t.Groups, added...)
	return added
}

// prune removes the empty groups from t.Groups, since their numbers can be reused.
func (t *tree) prune() {
	t.Groups = slices.DeleteFunc(t.Groups, func(group int) bool {
		return unix.Kill(-group, 0) == unix.ESRCH
	})
}

// orphans returns the members whose parent is not one.
func orphans(members []process) []process {
	isMember := make(map[int]bool)
	for _, p := range members {
		isMember[p.pid] = true
	}
	return slices.DeleteFunc(slices.Clone(members), func(p process) bool {
		parent := p.parent()
		return parent == 0 || isMember[parent]
	})
}

// groupsOf returns the distinct groups of processes.
func groupsOf(processes []process) (groups []int) {
	for _, p := range processes {
		if p.group > 1 { // to kill(2), -1 means every process and 0 the caller's group
			groups = append(groups, p.group)
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}
