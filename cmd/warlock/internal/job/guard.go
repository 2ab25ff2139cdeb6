//go:build unix

package job

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// A guard is a watchdog process that kills the job if this process dies or
// stalls. It reads these messages from a pipe:
//
//	tree JSON    kill the processes of this tree at EOF or at the deadline
//	deadline N   set the deadline, in nanoseconds on CLOCK_MONOTONIC
//	done         exit without killing anything
//
// The guard sees EOF when this process dies, for whatever reason.
type guard struct {
	pipe     *os.File
	deadline time.Time // last deadline sent
}

// guardName is the guard's argv[0] and process name.
const guardName = "warlock-guard"

// startGuard starts a guard in its own session, out of reach of terminal signals. A dismissed guard
// is not reaped, so that an enclosing run recognizes this process to its end: see jobChildren.
func startGuard(t tripwire) (*guard, error) {
	program, err := executable()
	if err != nil {
		return nil, err
	}
	read, write, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer read.Close()
	cmd := &exec.Cmd{
		Path: program, Args: []string{guardName}, Stdin: read, Dir: "/", Env: []string{},
		ExtraFiles: t,
	}
	cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		write.Close()
		return nil, err
	}
	return &guard{pipe: write}, nil
}

// watch sends the guard the processes to kill.
func (g *guard) watch(t *tree) {
	text, _ := json.Marshal(t) // cannot fail
	_ = g.send("tree %s\n", text)
}

// setDeadline sends the guard a new deadline, and reports whether the guard is alive.
func (g *guard) setDeadline(deadline time.Time) bool {
	if deadline.Equal(g.deadline) {
		return true
	}
	err := g.send("deadline %d\n", monotonic()+int64(time.Until(deadline)))
	if errors.Is(err, unix.EAGAIN) { // the guard is stopped; the next call retries
		return true
	}
	g.deadline = deadline
	return err == nil
}

// send writes a line to the guard. It returns EAGAIN instead of blocking if the
// pipe is full. A write deadline would also drop the line whenever this process
// is descheduled for too long.
func (g *guard) send(format string, values ...any) error {
	pipe, err := g.pipe.SyscallConn()
	if err != nil {
		return err
	}
	var writeErr error
	err = pipe.Write(func(fd uintptr) (done bool) {
		_, writeErr = unix.Write(int(fd), fmt.Appendf(nil, format, values...))
		return true
	})
	return cmp.Or(err, writeErr)
}

// dismiss makes the guard exit without killing anything.
func (g *guard) dismiss() {
	_ = g.send("done\n")
	g.pipe.Close()
}

// monotonic reads CLOCK_MONOTONIC, which all processes share, in nanoseconds.
func monotonic() int64 {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &t); err != nil {
		panic(err) // every supported system has this clock
	}
	return t.Nano()
}

// IsGuard reports whether this process was started as a guard. If so, it must
// call Guard and do nothing else.
func IsGuard() bool { return len(os.Args) == 1 && os.Args[0] == guardName }

// Guard runs the guard until its parent dismisses it or dies.
func Guard() {
	// A service manager may signal every process in a service. The guard must
	// survive that, and exits when its parent does.
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGTSTP)
	nameProcess(guardName)
	closeInherited()
	in := bufio.NewReader(os.Stdin)
	var w target
	for {
		// Read pending messages before enforcing the deadline: if this process was
		// stopped, a later deadline may be waiting in the pipe.
		if in.Buffered() == 0 && !waitReadable(w.due) {
			w.kill()
			w.due = 0
			continue
		}
		switch line, err := in.ReadString('\n'); {
		case err != nil:
			w.kill()
			return
		case line == "done\n":
			return
		default:
			w.apply(line)
		}
	}
}

// closeInherited closes the descriptors that the parent inherited. Otherwise,
// whoever reads from such a pipe would see no EOF until the guard exits.
func closeInherited() {
	const lastOwn = 4 // the standard streams, and the ends of the tripwire
	files, _ := os.ReadDir("/proc/self/fd")
	for _, f := range files {
		fd, err := strconv.Atoi(f.Name())
		if err != nil || fd <= lastOwn {
			continue
		}
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0)
		if err == nil && flags&unix.FD_CLOEXEC == 0 { // Go sets it on its own descriptors
			_ = unix.Close(fd)
		}
	}
}

// waitReadable waits for a message or EOF from the parent. It returns false if
// the monotonic time due comes first. A due of 0 means no deadline.
func waitReadable(due int64) bool {
	for {
		wait := -1
		if due != 0 {
			wait = int(max(0, min(due-monotonic(), int64(time.Hour))) / int64(time.Millisecond))
		}
		fds := []unix.PollFd{{Fd: int32(os.Stdin.Fd()), Events: unix.POLLIN}}
		switch n, err := unix.Poll(fds, wait); {
		case n > 0:
			return true
		case err == nil && wait == 0: // the deadline has passed
			return false
		}
	}
}

// A target is what a guard has to kill, and when.
type target struct {
	tree *tree // nil if not yet known
	due  int64 // deadline in monotonic nanoseconds, or 0 if none
}

// apply handles a message from the parent.
func (w *target) apply(line string) {
	switch what, value, _ := strings.Cut(line, " "); what {
	case "tree":
		_ = json.Unmarshal([]byte(value), &w.tree)
	case "deadline":
		_, _ = fmt.Sscan(value, &w.due)
	}
}

func (w *target) kill() {
	if w.tree == nil {
		return
	}
	w.tree.keepSteps() // the signal that killed the parent may have killed the command too
	w.tree.add(w.tree.keepMembers())
	for groups := w.tree.Groups; len(groups) > 0; groups = w.tree.add(w.tree.members()) {
		for _, group := range groups {
			_ = unix.Kill(-group, unix.SIGKILL)
		}
	}
}
