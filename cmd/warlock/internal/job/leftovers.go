//go:build unix

package job

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/warlock-go/warlock/cmd/warlock/internal/safe"
)

const (
	// The kernel reports when a child exits, but not when it becomes a daemon. So leftovers
	// are also polled, at intervals that double between these limits.
	minLeftoverPoll, maxLeftoverPoll = 10 * time.Millisecond, time.Second

	leftoverReportDelay = time.Second // how long leftovers may run before they are reported
	maxNamed            = 5           // how many of them the report names
	maxCommandLine      = 200         // how many characters it shows of each
)

// checkLeftovers looks for processes that have outlived the command. It returns when to look
// again, or false if there are none to wait for.
func (j *job) checkLeftovers(now time.Time) (next time.Time, found bool) {
	signaled := j.termSignal != 0 || endedBySignal(*j.exited)
	if j.ignoreLeftovers && !signaled {
		return now, false
	}
	j.tree.prune()
	left := j.tree.members()
	j.tree.setSteps(left)
	added := j.tree.add(orphans(left))
	j.guard.watch(j.tree)
	if j.termSignal != 0 { // their parents have exited, perhaps without passing it on
		j.signalGroups(added, forLeftovers(j.termSignal))
		j.signalGroups(added, unix.SIGCONT)
	}
	if !slices.Contains(j.tree.Groups, j.foreground) { // a leftover had the terminal
		j.terminal.reclaim(j.foreground)
		j.foreground = 0
	}
	if len(j.tree.Groups) == 0 {
		return now, false
	}
	waited := now.Sub(j.exitedAt)
	if waited >= leftoverReportDelay && !j.reported && !j.leaseEnded {
		j.reported = true
		report := Leftovers{Processes: describe(left, j.tree.Groups[0]), Signaled: signaled}
		go j.onLeftovers(report) // blocking here would let the guard kill
	}
	return now.Add(min(max(waited, minLeftoverPoll), maxLeftoverPoll)), true
}

// endLeftovers passes on s, a request to exit that arrived after the command had exited.
func (j *job) endLeftovers(s syscall.Signal) {
	if *j.exited == 0 { // the job is cut short, so it has not succeeded
		*j.exited = unix.WaitStatus(s)
	}
	j.termSignal, j.stopped = s, false
	j.signal(forLeftovers(s))
	j.signal(unix.SIGCONT)
}

// forLeftovers returns the signal to send to leftovers for s. A shell starts its background
// processes with SIGINT ignored.
func forLeftovers(s syscall.Signal) syscall.Signal {
	if s == unix.SIGINT {
		return unix.SIGTERM
	}
	return s
}

// describe names the processes for display, or their group if none is visible.
func describe(processes []process, group int) string {
	if len(processes) == 0 {
		return fmt.Sprint("process group ", group)
	}
	var names []string
	for _, p := range processes[:min(len(processes), maxNamed)] {
		line := safe.Name(p.commandLine(), maxCommandLine, " ")
		names = append(names, fmt.Sprintf("%s (%d)", line, p.pid))
	}
	if more := len(processes) - maxNamed; more > 0 {
		names = append(names, fmt.Sprint(more, " more"))
	}
	return strings.Join(names, ", ")
}
