//go:build unix && !linux

package job

import (
	"fmt"
	"os"
	"syscall"
	"time"
)

func procAttr() *syscall.SysProcAttr { return new(syscall.SysProcAttr) }

// nameProcess does nothing on this system.
func nameProcess(string) {}

func executable() (string, error) { return os.Executable() }

// findLeftovers reports whether group still has processes. There is no exit
// notification here, so it has the caller poll, at one system call each time.
func findLeftovers(group int) leftovers {
	if syscall.Kill(-group, 0) == syscall.ESRCH {
		return leftovers{}
	}
	ended := make(chan struct{})
	time.AfterFunc(50*time.Millisecond, func() { close(ended) })
	return leftovers{fmt.Sprintf("process group %d", group), ended}
}

// These need the process table, which is read only on Linux.

func childGroups(int, int) []int   { return nil }
func findEscaped(int, []int) []int { return nil }
func parentOf(int) int             { return 0 }
