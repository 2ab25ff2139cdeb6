//go:build !linux

package redistest

import "syscall"

// killWithParent returns nil: only Linux signals a process when its parent dies.
func killWithParent() *syscall.SysProcAttr { return nil }
