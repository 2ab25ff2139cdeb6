//go:build unix

package main

import (
	"cmp"
	"io"
	"log"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

const canThrottle = true

// throttleVariable makes this program a throttle. Its value is the server's process ID.
const throttleVariable = "WARLOCK_BENCH_THROTTLE"

// throttle limits s to about 5 % of a CPU until tb ends. The throttle is a separate process,
// because a goroutine would be late whenever the clients are busy.
func throttle(tb redistest.TB, s *redistest.Server) {
	self, selfErr := os.Executable()
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), throttleVariable+"="+s.Info("process_id"), "GOMAXPROCS=1")
	cmd.Stderr = os.Stderr
	stdin, inErr := cmd.StdinPipe()
	if err := cmp.Or(selfErr, inErr, cmd.Start()); err != nil {
		tb.Fatalf("starting a throttle: %v", err)
	}
	tb.Cleanup(func() { // runs before the server's cleanup frees the process ID
		_ = stdin.Close()
		_ = cmd.Wait()
	})
}

// throttleIfChild returns at once unless throttle started this process. When its standard input
// closes, a throttle exits and leaves the server running.
func throttleIfChild() {
	spec := os.Getenv(throttleVariable)
	if spec == "" {
		return
	}
	pid, err := strconv.Atoi(spec)
	if err != nil || pid <= 0 {
		log.Fatalf("throttle: invalid process ID %q", spec)
	}
	signal := func(sig syscall.Signal) {
		if err := syscall.Kill(pid, sig); err != nil {
			log.Fatal("throttle: ", err)
		}
	}
	closed := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(closed)
	}()
	for {
		signal(syscall.SIGCONT)
		sleep(ms)
		signal(syscall.SIGSTOP)
		select {
		case <-time.After(19 * ms):
		case <-closed:
			signal(syscall.SIGCONT)
			os.Exit(0)
		}
	}
}
