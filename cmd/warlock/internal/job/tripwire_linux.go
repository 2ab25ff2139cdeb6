package job

import (
	"os"

	"golang.org/x/sys/unix"
)

// A tripwire makes the kernel kill the command's group if both this process and the guard die, as
// by "pkill -9 warlock". It is a pipe that nobody writes to, and both processes have both its ends.
// When one end is closed for good, the kernel signals the owner of the other.
//
// A parent-death signal would also kill the command if only this process dies. Its steps would then
// be orphans before the guard could find them.
type tripwire []*os.File

func newTripwire() (tripwire, error) {
	read, write, err := os.Pipe()
	return tripwire{read, write}, err
}

func (t tripwire) arm(group int) {
	t.set(unix.F_SETSIG, int(unix.SIGKILL))
	t.set(unix.F_SETOWN, -group)
	t.set(unix.F_SETFL, unix.O_ASYNC)
}

// disarm lets the group outlive this process and the guard.
func (t tripwire) disarm() { t.set(unix.F_SETFL, 0) }

func (t tripwire) set(command, value int) {
	for _, end := range t {
		_, _ = unix.FcntlInt(end.Fd(), command, value)
	}
}

func (t tripwire) close() {
	for _, end := range t {
		end.Close()
	}
}
