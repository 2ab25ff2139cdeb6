package job

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/warlock-go/warlock/internal/test/child"
)

// A testLease outlives its test, unless the test closes lost.
type testLease struct {
	Lease
	lost  chan struct{}
	polls atomic.Int64 // calls of Deadline
}

func newLease() *testLease {
	l := &testLease{lost: make(chan struct{})}
	deadline := time.Now().Add(10 * time.Hour)
	l.Lease = Lease{TTL: 10 * time.Hour, Lost: l.lost, Deadline: func() time.Time {
		l.polls.Add(1)
		return deadline
	}}
	return l
}

// A script is a call of Run with a shell script.
type script struct {
	t         *testing.T
	input     *os.File
	output    *bufio.Reader
	signals   chan os.Signal
	leftovers chan string // receives the argument of Command.OnLeftovers
	outcome   chan Outcome
}

func startScript(t *testing.T, text string, grace time.Duration, l Lease) *script {
	stdin, input := pipe(t)
	output, stdout := pipe(t)
	_ = output.SetReadDeadline(time.Now().Add(child.Limit))
	s := &script{
		t, input, bufio.NewReader(output),
		make(chan os.Signal, 1), make(chan string, 1), make(chan Outcome, 1),
	}
	c := Command{
		Path: "/bin/sh", Args: []string{"sh", "-c", text}, Env: os.Environ(), Grace: grace,
		Files:       [3]*os.File{stdin, stdout, stdout},
		OnLeftovers: func(names string) { s.leftovers <- names },
	}
	go func() {
		defer stdout.Close()
		outcome, err := Run(c, l, s.signals)
		if err != nil {
			t.Error(err)
		}
		s.outcome <- outcome
	}()
	return s
}

// line returns the next line of output.
func (s *script) line() string {
	s.t.Helper()
	line, err := s.output.ReadString('\n')
	if err != nil {
		s.t.Fatalf("reading a line: %v", err)
	}
	return line[:len(line)-1]
}

// wait waits until Run has returned and all processes of the script have closed their output.
func (s *script) wait() (got Outcome, unread string) {
	s.t.Helper()
	rest, err := io.ReadAll(s.output)
	if err != nil {
		s.t.Fatalf("a process of the command still runs: %v", err)
	}
	return <-s.outcome, string(rest)
}

// wantEnd waits for the script, and checks its outcome and that it printed nothing more.
func (s *script) wantEnd(want Outcome) {
	s.t.Helper()
	if got, unread := s.wait(); got != want || unread != "" {
		s.t.Errorf("outcome %+v after the output %q, want %+v", got, unread, want)
	}
}

// stubborn prints its process ID, ignores TERM, and runs until its input is closed.
const stubborn = `sh -c 'trap "" TERM; echo $$; read line'`

func TestLostLeaseEndsTheCommand(t *testing.T) {
	const soon, never = 10 * time.Millisecond, time.Hour
	for name, c := range map[string]struct {
		script string
		grace  time.Duration
	}{
		"it obeys TERM":          {`sh -c 'echo $$; read line'; true`, never},
		"it ignores TERM":        {"exec " + stubborn, soon},
		"its child ignores TERM": {stubborn + "; true", soon},
		// timeout(1) moves itself and its command to a new process group.
		"its child left the group": {"timeout 1000 " + stubborn + "; true", soon},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLease()
			s := startScript(t, c.script, c.grace, l.Lease)
			s.line()
			close(l.lost)
			if got, _ := s.wait(); !got.LeaseEnded || got.Status < 128 {
				t.Errorf("outcome %+v, want LeaseEnded and a fatal signal", got)
			}
		})
	}
}

func TestNoStartWithoutALease(t *testing.T) {
	lost, expired := newLease(), newLease()
	close(lost.lost)
	expired.Deadline = func() time.Time { return time.Now().Add(-time.Second) }
	for _, l := range []*testLease{lost, expired} {
		startScript(t, "echo started", 0, l.Lease).
			wantEnd(Outcome{NotStarted: true, LeaseEnded: true})
	}
}

func TestNoStartAfterASignal(t *testing.T) {
	signals := make(chan os.Signal, 2)
	signals <- unix.SIGWINCH
	signals <- unix.SIGTERM
	got, err := Run(Command{Path: "/no/such/file"}, newLease().Lease, signals)
	want := Outcome{Status: 143, NotStarted: true, TermRequested: true}
	if got != want || err != nil {
		t.Errorf("outcome %+v, %v; want %+v", got, err, want)
	}
}

// The supervisor stalls right after it has sent the guard the deadline.
func TestGuardEndsTheCommandOfAStalledSupervisor(t *testing.T) {
	var expired, stalls atomic.Bool
	past, resume := time.Now(), make(chan struct{})
	l := Lease{TTL: 100 * time.Millisecond, Deadline: func() time.Time {
		switch {
		case !expired.Load():
			return time.Now().Add(time.Hour)
		case stalls.Swap(true):
			<-resume
		}
		return past
	}}
	s := startScript(t, stubborn+"; true", time.Hour, l)
	var pid int
	fmt.Sscan(s.line(), &pid)
	expired.Store(true)
	ended := make(chan struct{})
	go func() {
		process{pid: pid}.wait()
		close(ended)
	}()
	receive(t, ended)
	close(resume)
	s.wantEnd(Outcome{Status: 137, LeaseEnded: true, TermRequested: true})
}

// TERM ends the command but not its child. Run waits for the child, without polling.
func TestRunWaitsForLeftovers(t *testing.T) {
	l := newLease()
	s := startScript(t, stubborn+"; true", 0, l.Lease)
	want := "sh (" + s.line() + ")"
	s.signals <- unix.SIGTERM
	if got := receive(t, s.leftovers); got != want {
		t.Errorf("Run waits for %q, want %q", got, want)
	}
	s.input.Close()
	s.wantEnd(Outcome{Status: 143, TermRequested: true})
	// Twice before the start, then at the start, the command's exit and the child's exit.
	if n := l.polls.Load(); n > 5 {
		t.Errorf("Run woke up %d times, want at most 5", n)
	}
}

func receive[T any](t *testing.T, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(child.Limit):
		t.Fatalf("nothing received within %v", child.Limit)
	}
	return v
}

// killAt may pass between a check and the decision to return.
func TestLeftoversAreAwaitedUntilKilled(t *testing.T) {
	p, group := startGroup(t)
	_, w := pipe(t)
	j := &job{
		lease: newLease().Lease, guard: &guard{pipe: w}, kill: unix.Kill, group: group,
		termRequested: true, leaseEnded: true, killAt: time.Now(),
	}
	j.check(j.killAt.Add(-time.Nanosecond))
	if !j.hasLeftovers() {
		t.Fatal("the lock would be released while a process of the command runs")
	}
	j.check(j.killAt)
	wantKilledBy(t, p, unix.SIGKILL)
}
