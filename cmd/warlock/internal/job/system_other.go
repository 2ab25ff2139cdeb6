//go:build unix && !linux

package job

import "os"

// nameProcess does nothing on this system.
func nameProcess(string) {}

func executable() (string, error) { return os.Executable() }

// The process table is read only on Linux. Here, a job is the command's process group.

func adoptOrphans()                     {}
func processes() []process              { return nil }
func (process) commandLine() string     { return "" }
func (process) children() []process     { return nil }
func (process) parent() int             { return 0 }
func (process) hasVariable(string) bool { return false }

// Only Linux has a tripwire.
type tripwire []*os.File

func newTripwire() (tripwire, error) { return nil, nil }
func (tripwire) arm(int)             {}
func (tripwire) disarm()             {}
func (tripwire) close()              {}
