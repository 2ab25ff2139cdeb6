package locktest

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A Pending is a call, such as LockContext, running in the background in a bubble.
type Pending struct {
	t      testing.TB
	done   <-chan error
	cancel context.CancelFunc
}

// Begin starts call in a goroutine and waits until the bubble is idle. The
// call's context ends with the test.
func Begin(t testing.TB, call func(context.Context) error) *Pending {
	ctx, cancel := context.WithCancel(t.Context())
	p := &Pending{t, Go(func() error { return call(ctx) }), cancel}
	synctest.Wait()
	return p
}

// Returned waits until the bubble is idle and reports whether the call has returned.
func (p *Pending) Returned() bool {
	synctest.Wait()
	return len(p.done) > 0
}

// Blocked fails the test if the call has returned.
func (p *Pending) Blocked() {
	p.t.Helper()
	if p.Returned() {
		p.t.Fatalf("the call returned %v, want it to block", <-p.done)
	}
}

// Succeeds fails the test unless the call returns nil without time passing.
func (p *Pending) Succeeds() {
	p.t.Helper()
	p.SucceedsAfter(0, 0)
}

// SucceedsAfter fails the test unless the call returns nil between earliest and
// latest from now.
func (p *Pending) SucceedsAfter(earliest, latest time.Duration) {
	p.t.Helper()
	begin := time.Now()
	if err := WaitWithin(p.t, latest, p.done, "the call returns"); err != nil {
		p.t.Fatalf("the call failed: %v", err)
	}
	if took := time.Since(begin); took < earliest {
		p.t.Fatalf("the call returned after %v, want at least %v", took, earliest)
	}
	synctest.Wait()
}

// Interrupt cancels the call, and does not wait for it to return.
func (p *Pending) Interrupt() { p.cancel() }

// Cancel cancels the call, which must return context.Canceled without time passing.
func (p *Pending) Cancel() {
	p.t.Helper()
	p.cancel()
	if err := WaitWithin(p.t, 0, p.done, "the call returns"); !errors.Is(err, context.Canceled) {
		p.t.Fatalf("the call returned %v, want context.Canceled", err)
	}
	synctest.Wait()
}
