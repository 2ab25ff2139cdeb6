//go:build !unix

package redistest

import "os"

// Stop skips the test: only Unix can suspend a process with a signal.
func Stop(tb TB, _ *os.Process) {
	tb.Helper()
	tb.Skip("a process can be stopped on Unix only")
}

// Continue does nothing, because Stop suspends nothing.
func Continue(TB, *os.Process) {}
