// Package job runs a command for as long as a lease is valid.
//
// The command runs in its own process group, with two guarantees:
//
//  1. The group is gone by the lease deadline. When the lease is lost or about
//     to expire, the group gets SIGTERM, and SIGKILL before the deadline.
//  2. The group does not outlive this process. A separate guard process kills it
//     if this process dies, or at the deadline if this process is stopped.
//
// Neither covers a process that leaves the group, such as a daemon. On Linux,
// such a process is still terminated when the lease is lost, if it has an
// ancestor in the group at that time.
package job

import (
	"os"
	"time"
)

// A Command describes the process to run.
type Command struct {
	Path  string   // path of the executable
	Args  []string // arguments, starting with the command name
	Env   []string
	Files [3]*os.File   // standard input, output and error
	Grace time.Duration // time from SIGTERM to SIGKILL, cut short by the lease deadline

	// SignalCommandOnly forwards fatal signals to the command only, while it runs. The
	// whole group still gets job control signals, and is terminated if the lease ends.
	SignalCommandOnly bool

	// OnLeftovers is called with the names of the remaining processes if Run is
	// still waiting for them a second after the command exited.
	OnLeftovers func(names string)
}

// A Lease limits how long the command may run.
type Lease struct {
	TTL      time.Duration
	Deadline func() time.Time // when the lease expires unless it is renewed
	Lost     <-chan struct{}  // closed when the lease is lost
}

// An Outcome is how a command ended.
type Outcome struct {
	Status     int  // exit status, or 128 + the number of the signal that killed it
	LeaseEnded bool // terminated or not started because the lease was lost or expiring

	NotStarted  bool // the command never ran
	Interrupted bool // killed by SIGINT while in the terminal's foreground

	// TermRequested is set if a signal asked the command to exit, even if the
	// command had just exited by itself.
	TermRequested bool
}
