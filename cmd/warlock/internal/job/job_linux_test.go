package job

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A testLease outlives its test, unless the test closes lost.
type testLease struct {
	Lease
	lost chan struct{}
}

func newLease() *testLease {
	l := &testLease{lost: make(chan struct{})}
	deadline := time.Now().Add(10 * time.Hour)
	l.TTL, l.Lost, l.Deadline = 10*time.Hour, l.lost, func() time.Time { return deadline }
	return l
}

// A script is a call of Run with a shell script.
type script struct {
	t         *testing.T
	input     *os.File
	output    *bufio.Reader
	signals   chan os.Signal
	reporting chan struct{} // closed when Command.OnLeftovers is called
	leftovers chan string   // receives the argument of Command.OnLeftovers
	outcome   chan Outcome
}

func startScript(t *testing.T, text string, grace time.Duration, l Lease) *script {
	stdin, input := pipe(t)
	output, stdout := pipe(t)
	_ = output.SetReadDeadline(time.Now().Add(child.Limit))
	s := &script{
		t, input, bufio.NewReader(output),
		make(chan os.Signal, 1), make(chan struct{}), make(chan string), make(chan Outcome, 1),
	}
	c := Command{
		Path: "/bin/sh", Args: []string{"sh", "-c", text}, Env: os.Environ(), Grace: grace,
		Files: [3]*os.File{stdin, stdout, stdout},
		OnLeftovers: func(names string) {
			close(s.reporting)
			select {
			case s.leftovers <- names:
			case <-t.Context().Done():
			}
		},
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
		"its child has a session":  {"setsid -w " + stubborn + "; true", soon},
		"its orphan left the group": {
			"exec 3<&0; (timeout 1000 " + stubborn + " <&3 &); exec sleep 1000", soon},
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
	redistest.Eventually(t, func() bool {
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return stat == nil || strings.Contains(string(stat), ") Z ")
	}, "the guard kills the command")
	close(resume)
	s.wantEnd(Outcome{Status: 137, LeaseEnded: true, TermRequested: true})
}

// However the command ends, Run waits for what it leaves behind, and says so.
func TestRunWaitsForLeftovers(t *testing.T) {
	for name, c := range map[string]struct {
		form   string // of the command
		signal syscall.Signal
	}{
		"child":                     {"%s; true", unix.SIGTERM},
		"other group":               {"timeout 1000 %s; true", unix.SIGTERM},
		"other group after HUP":     {"timeout 1000 nohup %s; true", unix.SIGHUP},
		"other group after USR1":    {"timeout 1000 %s; true", unix.SIGUSR1},
		"background":                {"exec 3<&0; %s <&3 &", 0},
		"background in other group": {"exec 3<&0; env -i timeout 1000 %s <&3 &", 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := startScript(t, fmt.Sprintf(c.form, stubborn), 0, newLease().Lease)
			named, want := "sh ("+s.line()+")", Outcome{}
			if c.signal != 0 {
				s.signals <- c.signal
				want = Outcome{Status: 128 + int(c.signal), TermRequested: c.signal != unix.SIGUSR1}
			}
			if got := receive(t, s.leftovers); !strings.Contains(got, named) {
				t.Errorf("Run waits for %q, want %q", got, named)
			}
			s.input.Close()
			s.wantEnd(want)
		})
	}
}

// A step in its own group misses the signal that kills its shell, so Run passes it on.
func TestSignalReachesAnOrphanedGroup(t *testing.T) {
	const step = `sh -c 'trap "echo signaled; exit" TERM; echo ready; read line'`
	s := startScript(t, "timeout 1000 "+step+"; true", 0, newLease().Lease)
	s.line()
	s.signals <- unix.SIGTERM
	if got, unread := s.wait(); got.Status != 143 || !strings.HasPrefix(unread, "signaled\n") {
		t.Errorf("outcome %+v after the output %q", got, unread)
	}
}

// A process becomes a daemon without a notification, perhaps long after the command has exited.
func TestLeftoverBecomesADaemon(t *testing.T) {
	s := startScript(t, "exec 3<&0; (read line; exec setsid cat) <&3 &", 0, newLease().Lease)
	receive(t, s.leftovers)
	fmt.Fprintln(s.input, "detach")
	if got := receive(t, s.outcome); got != (Outcome{}) {
		t.Errorf("outcome %+v", got)
	}
	fmt.Fprintln(s.input, "still here")
	s.line()
}

// The report of leftovers blocks if nobody reads standard error. The job is still supervised.
func TestBlockedReport(t *testing.T) {
	s := startScript(t, "exec 3<&0; cat <&3 &", 0, newLease().Lease)
	receive(t, s.reporting)
	s.signals <- unix.SIGTERM
	s.wantEnd(Outcome{Status: 143, TermRequested: true})
}

func TestLostLeaseEndsLeftovers(t *testing.T) {
	l := newLease()
	s := startScript(t, "exec 3<&0; timeout 1000 "+stubborn+" <&3 &", 10*time.Millisecond, l.Lease)
	s.line()
	receive(t, s.leftovers)
	close(l.lost)
	s.wantEnd(Outcome{LeaseEnded: true, TermRequested: true})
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
