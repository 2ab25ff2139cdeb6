// Package job runs a command for as long as a lease is valid.
//
// A job is the command and all that it starts, except daemons. (On systems other than Linux, it
// is the command's process group.) There are three guarantees:
//
//  1. Run does not return until every process of the job has exited or was sent SIGKILL,
//     unless Command.IgnoreLeftovers applies.
//  2. The job is gone by the lease deadline. When the lease is lost or about
//     to expire, the job gets SIGTERM, and SIGKILL before the deadline.
//  3. The job does not outlive this process. A separate guard process kills it
//     if this process dies, or at the deadline if this process is stopped.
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

	// IgnoreLeftovers ends the job with the command, and leaves its other processes running. That
	// does not apply if a signal has stopped the job, because they may be work in progress.
	IgnoreLeftovers bool

	// OnLeftovers is called if Run is still waiting for other processes about a second after the
	// command exited. It may block.
	OnLeftovers func(Leftovers)
}

// Leftovers are processes that have outlived the command.
type Leftovers struct {
	Processes string // their command lines and IDs, for display
	Signaled  bool   // a signal has stopped the job, so IgnoreLeftovers does not apply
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
}
