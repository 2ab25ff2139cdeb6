package job

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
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

func startScript(
	t *testing.T, text string, grace time.Duration, l Lease, change ...func(*Command),
) *script {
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
		OnLeftovers: func(l Leftovers) {
			close(s.reporting)
			select {
			case s.leftovers <- l.Processes:
			case <-t.Context().Done():
			}
		},
	}
	for _, f := range change {
		f(&c)
	}
	go func() {
		defer stdout.Close()
		outcome, err := Run(c, l, s.signals)
		if err != nil {
			t.Error(err)
		}
		awaitGuards()
		s.outcome <- outcome
	}()
	return s
}

// awaitGuards waits for dismissed guards. One that is past its deadline would take the children of
// the next test for its job.
func awaitGuards() {
	for _, p := range processOf(os.Getpid()).children() {
		if p.commandLine() == guardName {
			_, _ = unix.Wait4(p.pid, nil, 0, nil)
		}
	}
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
	lost, expired, expiring := newLease(), newLease(), newLease()
	expiring.Deadline = func() time.Time { return time.Now().Add(time.Minute) }
	close(lost.lost)
	expired.Deadline = func() time.Time { return time.Now().Add(-time.Second) }
	for _, l := range []*testLease{lost, expired, expiring} {
		startScript(t, "echo started", time.Hour, l.Lease).
			wantEnd(Outcome{NotStarted: true, LeaseEnded: true})
	}
}

func TestNoStartAfterASignal(t *testing.T) {
	signals := make(chan os.Signal, 2)
	signals <- unix.SIGWINCH
	signals <- unix.SIGTERM
	got, err := Run(Command{Path: "/no/such/file"}, newLease().Lease, signals)
	want := Outcome{Status: 143, NotStarted: true}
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
	s.wantEnd(Outcome{Status: 137, LeaseEnded: true})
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
		"other session":             {"setsid -w %s; true", unix.SIGTERM},
		"other session after USR1":  {"setsid -w %s; true", unix.SIGUSR1},
		"background":                {"exec 3<&0; %s <&3 &", 0},
		"background in other group": {"exec 3<&0; env -i timeout 1000 %s <&3 &", 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := startScript(t, fmt.Sprintf(c.form, stubborn), 0, newLease().Lease)
			named, want := `read line" (`+s.line()+")", Outcome{}
			if c.signal != 0 {
				s.signals <- c.signal
				want = Outcome{Status: 128 + int(c.signal)}
			}
			if got := receive(t, s.leftovers); !strings.Contains(got, named) {
				t.Errorf("Run waits for %q, want %q", got, named)
			}
			s.input.Close()
			s.wantEnd(want)
		})
	}
}

// A step in its own group or session misses the signal that kills its shell, so Run passes it on.
func TestSignalReachesAnOrphanedStep(t *testing.T) {
	const step = `sh -c 'trap "echo signaled; exit" TERM; echo ready; read line'`
	for name, form := range map[string]string{
		"group":                   "timeout 1000 %s; true",
		"session":                 "setsid -w %s; true",
		"its shell handles TERM":  "exec 3<&0; trap 'exit 143' TERM; setsid %s <&3 & wait",
		"a leftover waits for it": "exec 3<&0; (setsid -w %s <&3; true) & exit 143",
		"a group within its session": "export step=%q; " +
			`setsid -w sh -c 'eval "timeout 1000 $step"; true'; true`,
	} {
		t.Run(name, func(t *testing.T) {
			s := startScript(t, fmt.Sprintf(form, step), 0, newLease().Lease)
			s.line()
			s.signals <- unix.SIGTERM
			got, unread := s.wait()
			if got.Status != 143 || !strings.Contains(unread, "signaled\n") {
				t.Errorf("outcome %+v after the output %q", got, unread)
			}
		})
	}
}

// The signal comes from the terminal or from another process, after Run has seen the step.
func TestStepOutlivesACommandThatIsSignaledDirectly(t *testing.T) {
	for _, signal := range []syscall.Signal{unix.SIGKILL, unix.SIGTERM} {
		t.Run(unix.SignalName(signal), func(t *testing.T) {
			s := startScript(t, "exec 3<&0; trap 'exit 143' TERM; trap 'echo $$' WINCH; "+
				"setsid "+stubborn+" <&3 & wait; wait", 0, newLease().Lease, ignoreLeftovers)
			step := s.line()
			s.signals <- unix.SIGWINCH // Run looks for steps before it forwards that
			command, _ := strconv.Atoi(s.line())
			_ = unix.Kill(command, signal)
			if got := receive(t, s.leftovers); !strings.Contains(got, "("+step+")") {
				t.Errorf("Run waits for %q, want process %s", got, step)
			}
			s.input.Close()
			s.wantEnd(Outcome{Status: 128 + int(signal)})
		})
	}
}

// A process of the job starts its session after Run has looked, as it may just before a signal.
func TestStepThatStartsItsSessionLate(t *testing.T) {
	read, write := pipe(t)
	job := newTree()
	cmd := exec.Command("sh", "-c", `(echo forked; read line <&3
		exec setsid sh -c 'echo $$; exec cat <&3') & wait`)
	cmd.SysProcAttr, cmd.ExtraFiles = &unix.SysProcAttr{Setpgid: true}, []*os.File{read}
	parent := child.Start(t, cmd)
	parent.Line()
	job.keepMembers()
	fmt.Fprintln(write)
	step, _ := strconv.Atoi(parent.Line())
	parent.Kill()
	if !slices.ContainsFunc(job.members(), func(p process) bool { return p.pid == step }) {
		t.Error("the step has left the job")
	}
}

// A daemon is left alone although Run has seen it with its parent, as it sees a step.
func TestDaemonIsNoStep(t *testing.T) {
	// The starter exits after a line of input, once its daemon has a session.
	const start = `exec 3<&0; trap 'echo looked' WINCH USR1; mkfifo pid
		(trap '' USR1; setsid sh -c 'echo $$ >pid; exec sleep 1000' >/dev/null 2>&1 &
			cat pid; read line <&3) &
		wait $!; wait $!; `
	for name, c := range map[string]struct {
		first, last syscall.Signal
		rest        string
		status      int
	}{
		"the command exits":           {first: unix.SIGWINCH, rest: "true"},
		"it has survived a signal":    {first: unix.SIGUSR1, rest: "true"},
		"it is signaled after a time": {unix.SIGWINCH, unix.SIGTERM, "echo; read line", 143},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			s := startScript(t, start+c.rest, 0, newLease().Lease)
			daemon := s.daemon()
			s.signals <- c.first
			s.line()
			fmt.Fprintln(s.input)
			if c.last != 0 {
				s.line()
				s.signals <- c.last
			}
			s.wantEnd(Outcome{Status: c.status})
			wantAlive(t, daemon)
		})
	}
}

// A job that is stopped may restart a server before it dies of the signal.
func TestDaemonThatStartsAfterTheSignal(t *testing.T) {
	t.Chdir(t.TempDir())
	s := startScript(t, `mkfifo pid; restart() {
			(setsid sh -c 'echo $$ >pid; exec sleep 1000' >/dev/null 2>&1 & cat pid)
			trap - TERM; kill $$
		}
		trap restart TERM; exec 3<&0; sh -c 'echo ready; exec cat' <&3 & wait`, 0, newLease().Lease)
	s.line()
	s.signals <- unix.SIGTERM
	daemon := s.daemon()
	s.wantEnd(Outcome{Status: 143})
	wantAlive(t, daemon)
}

// daemon reads the ID of a process that Run leaves behind, and ends that with the test.
func (s *script) daemon() (pid int) {
	s.t.Helper()
	pid, err := strconv.Atoi(s.line())
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = unix.Kill(pid, unix.SIGKILL) })
	return pid
}

// wantAlive ends a process that this one has adopted, and checks that nothing else has.
func wantAlive(t *testing.T, pid int) {
	t.Helper()
	_ = unix.Kill(pid, unix.SIGALRM)
	var status unix.WaitStatus
	if _, err := unix.Wait4(pid, &status, 0, nil); err != nil || status.Signal() != unix.SIGALRM {
		t.Errorf("process %d has not survived the job: %v, %v", pid, status.Signal(), err)
	}
}

func ignoreLeftovers(c *Command) { c.IgnoreLeftovers = true }

func TestIgnoreLeftovers(t *testing.T) {
	s := startScript(t, "sleep 1000 >/dev/null 2>&1 & echo $!; exit 129", 0, newLease().Lease,
		ignoreLeftovers)
	helper := s.daemon()
	s.wantEnd(Outcome{Status: 129})
	wantAlive(t, helper)
}

// A shell dies of a signal at once, while its step may still be at work.
func TestSignalOverridesIgnoreLeftovers(t *testing.T) {
	s := startScript(t, stubborn+"; true", 0, newLease().Lease, ignoreLeftovers)
	s.line()
	s.signals <- unix.SIGTERM
	receive(t, s.leftovers)
	s.input.Close()
	s.wantEnd(Outcome{Status: 143})
}

// A command line is text from the job, which must not control a terminal or flood a log.
func TestCommandLinesAreQuoted(t *testing.T) {
	p := child.Start(t, exec.Command("sh", "-c", "echo up; read line",
		"a\x1b[2J\nb", strings.Repeat("x", 10_000)))
	p.Line()
	pid := p.Cmd.Process.Pid
	got := describe([]process{{pid: pid}}, 0)
	if !strings.HasPrefix(got, `"sh -c echo up; read line a\x1b[2J\nb xxx`) ||
		!strings.HasSuffix(got, fmt.Sprintf(`x"… (%d)`, pid)) || len(got) > 2*maxCommandLine {
		t.Errorf("the process is described as %s", got)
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
	s.wantEnd(Outcome{Status: 143})
}

func TestLostLeaseEndsLeftovers(t *testing.T) {
	l := newLease()
	s := startScript(t, "exec 3<&0; timeout 1000 "+stubborn+" <&3 &", 10*time.Millisecond, l.Lease)
	s.line()
	receive(t, s.leftovers)
	close(l.lost)
	s.wantEnd(Outcome{LeaseEnded: true})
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
