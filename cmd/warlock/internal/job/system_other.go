//go:build unix && !linux

package job

import (
	"os"
	"syscall"
)

func procAttr() *syscall.SysProcAttr { return new(syscall.SysProcAttr) }

// nameProcess does nothing on this system.
func nameProcess(string) {}

func executable() (string, error) { return os.Executable() }

// The process table is read only on Linux. Here, a job is the command's process group.

func adoptOrphans()                     {}
func processes() []process              { return nil }
func (process) name() string            { return "" }
func (process) parent() int             { return 0 }
func (process) hasVariable(string) bool { return false }
