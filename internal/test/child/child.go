// Package child starts processes that run beside a test. A process is killed when its test
// ends and, on Linux, when the test binary dies. Its output is logged if the test fails.
//
// The waits of this package take real time, so do not use it in a synctest bubble.
package child

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Limit bounds every wait. It only turns a hang into a failure.
const Limit = 60 * time.Second

// A Process is a running child. Call its methods from the goroutine of the test.
type Process struct {
	Cmd *exec.Cmd

	tb     testing.TB
	stdin  io.WriteCloser // nil if the caller has set Cmd.Stdin
	dir    string         // holds the files stdout and stderr
	read   int            // bytes of stdout that Line has returned
	exited chan struct{}  // closed when Cmd.Wait has returned
}

// Start starts cmd. It connects those standard streams that the caller has left nil. The
// input stays open until CloseInput.
func Start(tb testing.TB, cmd *exec.Cmd) *Process {
	tb.Helper()
	p := &Process{Cmd: cmd, tb: tb, dir: tb.TempDir(), exited: make(chan struct{})}
	if cmd.Stdin == nil {
		var err error
		p.stdin, err = cmd.StdinPipe()
		p.check(err)
	}
	// With pipes instead of files, cmd.Wait would also wait for the child's children.
	for name, stream := range map[string]*io.Writer{"stdout": &cmd.Stdout, "stderr": &cmd.Stderr} {
		if *stream == nil {
			f, err := os.Create(filepath.Join(p.dir, name))
			p.check(err)
			defer f.Close()
			*stream = f
		}
	}
	killWithParent(cmd)
	p.check(cmd.Start())
	go func() {
		defer close(p.exited)
		_ = cmd.Wait() // the result is in cmd.ProcessState
	}()
	tb.Cleanup(func() {
		p.Kill()
		if tb.Failed() {
			tb.Logf("%q: %v\nstdout:\n%s\nstderr:\n%s",
				cmd.Args, cmd.ProcessState, p.Stdout(), p.Stderr())
		}
	})
	return p
}

// Stdout returns the standard output so far.
func (p *Process) Stdout() string { return p.file("stdout") }

// Stderr returns the standard error so far.
func (p *Process) Stderr() string { return p.file("stderr") }

// Output returns Stdout followed by Stderr.
func (p *Process) Output() string { return p.Stdout() + p.Stderr() }

func (p *Process) file(name string) string {
	text, _ := os.ReadFile(filepath.Join(p.dir, name)) // missing if the caller has set the stream
	return string(text)
}

// Line waits for the next line of standard output and returns it without the newline.
func (p *Process) Line() (line string) {
	p.tb.Helper()
	p.poll("a line", func() (found bool) {
		line, _, found = strings.Cut(p.Stdout()[p.read:], "\n")
		return found
	})
	p.read += len(line) + 1
	return line
}

// Await waits until the standard output or error contains text.
func (p *Process) Await(text string) {
	p.tb.Helper()
	p.poll(text, func() bool { return strings.Contains(p.Output(), text) })
}

// poll waits until printed returns true. It fails at once if the process exits before that.
func (p *Process) poll(what string, printed func() bool) {
	p.tb.Helper()
	for deadline := time.Now().Add(Limit); ; time.Sleep(2 * time.Millisecond) {
		exited, late := p.Exited(), time.Now().After(deadline)
		switch {
		case printed():
			return
		case exited:
			p.tb.Fatalf("%q exited without printing %q", p.Cmd.Args, what)
		case late:
			p.tb.Fatalf("%q did not print %q within %v", p.Cmd.Args, what, Limit)
		}
	}
}

// Send writes line and a newline to the standard input.
func (p *Process) Send(line string) {
	p.tb.Helper()
	_, err := io.WriteString(p.stdin, line+"\n")
	p.check(err)
}

// CloseInput closes the standard input.
func (p *Process) CloseInput() { _ = p.stdin.Close() } // already closed if the process has exited

// Signal sends sig to the process.
func (p *Process) Signal(sig os.Signal) {
	p.tb.Helper()
	p.check(p.Cmd.Process.Signal(sig))
}

// Kill kills the process, unless it has exited, and waits until it is gone.
func (p *Process) Kill() {
	p.tb.Helper()
	_ = p.Cmd.Process.Kill() // fails if the process has exited
	p.Wait()
}

// Wait waits for the process to exit. It returns the exit code, or -1 after a fatal signal.
func (p *Process) Wait() int {
	p.tb.Helper()
	select {
	case <-p.exited:
	case <-time.After(Limit):
		p.tb.Fatalf("%q did not exit within %v", p.Cmd.Args, Limit)
	}
	return p.Cmd.ProcessState.ExitCode()
}

// WantExit waits for the process to exit and fails the test unless it does so with code.
func (p *Process) WantExit(code int) {
	p.tb.Helper()
	if got := p.Wait(); got != code {
		p.tb.Errorf("%q: %v, want exit status %d", p.Cmd.Args, p.Cmd.ProcessState, code)
	}
}

// Exited reports whether the process is known to have exited.
func (p *Process) Exited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

func (p *Process) check(err error) {
	p.tb.Helper()
	if err != nil {
		p.tb.Fatalf("%q: %v", p.Cmd.Args, err)
	}
}
