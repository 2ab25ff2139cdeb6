//go:build !linux

package child

import "os/exec"

// killWithParent does nothing: only Linux signals a process when its parent dies.
func killWithParent(*exec.Cmd) {}
