//go:build unix

package redistest

import (
	"errors"
	"os"
	"syscall"
)

// Stop suspends a child process until Continue. It returns once all threads
// have stopped, which is some time after the signal is sent.
func Stop(tb TB, p *os.Process) {
	tb.Helper()
	signal(tb, p, syscall.SIGSTOP)
	var status syscall.WaitStatus
	for {
		_, err := syscall.Wait4(p.Pid, &status, syscall.WUNTRACED, nil)
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if err != nil || !status.Stopped() {
			tb.Fatalf("process %d did not stop: status %#x, %v", p.Pid, status, err)
		}
		return
	}
}

// Continue resumes a stopped process.
func Continue(tb TB, p *os.Process) {
	tb.Helper()
	signal(tb, p, syscall.SIGCONT)
}

func signal(tb TB, p *os.Process, sig syscall.Signal) {
	tb.Helper()
	if err := p.Signal(sig); err != nil {
		tb.Fatal(err)
	}
}
