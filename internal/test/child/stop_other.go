//go:build !unix

package child

// Stop skips the test: only Unix can suspend a process with a signal.
func (p *Process) Stop() {
	p.tb.Helper()
	p.tb.Skip("suspending a process needs Unix")
}

// Continue does nothing, because Stop suspends nothing.
func (p *Process) Continue() {}
