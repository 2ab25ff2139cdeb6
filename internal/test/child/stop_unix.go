//go:build unix

package child

import (
	"errors"
	"syscall"
)

// Stop suspends the process until Continue. It returns when all threads have stopped, which
// is some time after the signal was sent.
func (p *Process) Stop() {
	p.tb.Helper()
	p.Signal(syscall.SIGSTOP)
	var status syscall.WaitStatus
	for {
		_, err := syscall.Wait4(p.Cmd.Process.Pid, &status, syscall.WUNTRACED, nil)
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if err != nil || !status.Stopped() {
			p.tb.Fatalf("%q did not stop: status %#x, %v", p.Cmd.Args, status, err)
		}
		return
	}
}

// Continue resumes a stopped process.
func (p *Process) Continue() {
	p.tb.Helper()
	p.Signal(syscall.SIGCONT)
}
