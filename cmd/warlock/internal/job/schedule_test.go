//go:build unix

package job

import (
	"fmt"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// noGroup is above the highest process ID of every system.
const noGroup = 1 << 30

// A schedule is the timeline of a lease and the supervisor's expected response.
// The command ignores every signal but KILL. All times are relative to its start.
type schedule struct {
	ttl, grace time.Duration
	renewed    time.Duration // or 0 for never
	lost       time.Duration // or 0 for never

	term, kill time.Duration // when the supervisor sends these signals
	guard      time.Duration // when the guard would kill the command
}

func TestCommandEndsBeforeTheLease(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	for name, c := range map[string]schedule{
		"no renewal": {
			ttl: 12 * s, grace: 10 * s, term: 10 * s, kill: 11900 * ms, guard: 11950 * ms},
		"short grace": {
			ttl: 12 * s, grace: s, term: 11 * s, kill: 11900 * ms, guard: 11950 * ms},
		"no grace": {
			ttl: 12 * s, term: 11900 * ms, kill: 11900 * ms, guard: 11950 * ms},
		"short ttl": {
			ttl: 600 * ms, grace: 10 * s, term: 500 * ms, kill: 588 * ms, guard: 594 * ms},
		"renewed at the last moment": {
			ttl: 12 * s, grace: 10 * s, renewed: 9999 * ms,
			term: 19999 * ms, kill: 21899 * ms, guard: 21949 * ms},
		"lost": {
			ttl: 12 * s, grace: 300 * ms, lost: 4 * s,
			term: 4 * s, kill: 4300 * ms, guard: 11950 * ms},
		"lost with a grace beyond the deadline": {
			ttl: 12 * s, grace: 10 * s, lost: 4 * s,
			term: 4 * s, kill: 11900 * ms, guard: 11950 * ms},
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, c.test) })
	}
}

func TestSignalCommandOnly(t *testing.T) {
	var sent []string
	j := fakeJob(t, schedule{ttl: time.Hour})
	j.commandOnly = true
	j.kill = func(pid int, s syscall.Signal) error {
		to := map[int]string{noGroup: "command", -noGroup: "group"}[pid]
		sent = append(sent, unix.SignalName(s)+" "+to)
		return nil
	}
	for _, s := range []syscall.Signal{
		unix.SIGTERM, unix.SIGUSR1, unix.SIGTSTP, unix.SIGCONT, unix.SIGWINCH,
	} {
		j.forward(s)
	}
	j.terminate(time.Now()) // the lease is lost
	j.exited = new(unix.WaitStatus)
	j.forward(unix.SIGUSR2)
	want := []string{
		"SIGTERM command", "SIGUSR1 command", "SIGTSTP group", "SIGCONT group", "SIGWINCH group",
		"SIGTERM group", "SIGCONT group", "SIGUSR2 group",
	}
	if !slices.Equal(sent, want) {
		t.Errorf("sent %q, want %q", sent, want)
	}
}

// fakeJob returns a job without processes.
func fakeJob(t *testing.T, c schedule) *job {
	_, w := pipe(t)
	return &job{
		grace: c.grace, lease: c.lease(), terminal: new(terminal), guard: &guard{pipe: w},
		command: noGroup, tree: &tree{Session: -1, Groups: []int{noGroup}},
	}
}

func (c schedule) test(t *testing.T) {
	start, j := time.Now(), fakeJob(t, c)
	var sent []string
	j.kill = func(_ int, s syscall.Signal) error {
		event := fmt.Sprint(unix.SignalName(s), " ", time.Since(start))
		if s == unix.SIGKILL {
			j.onExit(unix.WaitStatus(s))
		}
		sent = append(sent, event)
		return nil
	}
	outcome := Outcome{Status: 137, LeaseEnded: true}
	if got := j.supervise(); got != outcome {
		t.Errorf("outcome %+v, want %+v", got, outcome)
	}
	want := []string{
		"SIGTERM " + c.term.String(), "SIGCONT " + c.term.String(), "SIGKILL " + c.kill.String(),
	}
	if !slices.Equal(slices.Compact(sent), want) {
		t.Errorf("sent %q, want %q", sent, want)
	}
	if got := j.guard.deadline.Sub(start); got != c.guard {
		t.Errorf("the guard's deadline is %v, want %v", got, c.guard)
	}
}

// lease returns a lease that starts now.
func (c schedule) lease() Lease {
	start, lost := time.Now(), make(chan struct{})
	var renewed atomic.Int64
	if c.renewed > 0 {
		time.AfterFunc(c.renewed, func() { renewed.Store(int64(c.renewed)) })
	}
	if c.lost > 0 {
		time.AfterFunc(c.lost, func() { close(lost) })
	}
	return Lease{TTL: c.ttl, Lost: lost, Deadline: func() time.Time {
		return start.Add(time.Duration(renewed.Load()) + c.ttl)
	}}
}
