// Package kill has a test that does not compile on Windows.
package kill

import "syscall"

func exists(pid int) bool { return syscall.Kill(pid, 0) == nil }
