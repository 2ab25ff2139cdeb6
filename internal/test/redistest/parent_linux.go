package redistest

import "syscall"

// killWithParent makes the kernel kill the server if the test binary dies
// without cleaning up, for example on a timeout.
func killWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
