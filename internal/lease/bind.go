package lease

import (
	"context"
)

// A Binding ties a context to a lease. It is like context.AfterFunc on the
// lease's Context, but needs one allocation instead of a dozen.
type Binding struct {
	cancel context.CancelCauseFunc
	next   *Binding
	link   **Binding // what points to it in the lease's list, or nil if it was removed
}

// Bind arranges for cancel to be called with the Context's cause once the lease has
// ended. It runs on its own goroutine, because it calls into the user's context.
// If the lease has already ended, Bind does nothing and returns nil.
func (l *Lease) Bind(cancel context.CancelCauseFunc) *Binding {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.checkLocked(l.config.Clock.Now())
	if l.ended != nil {
		return nil
	}
	b := &Binding{cancel: cancel, next: l.bound, link: &l.bound}
	if b.next != nil {
		b.next.link = &b.next
	}
	l.bound = b
	return b
}

// Unbind undoes Bind. It does nothing if b is nil or already canceled.
func (l *Lease) Unbind(b *Binding) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b != nil && b.link != nil {
		b.removeLocked()
	}
}

func (b *Binding) removeLocked() {
	*b.link = b.next
	if b.next != nil {
		b.next.link = b.link
	}
	b.link = nil
}

// CancelBound cancels the currently bound contexts without ending the lease.
func (l *Lease) CancelBound() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cancelBoundLocked(context.Canceled)
}

func (l *Lease) cancelBoundLocked(cause error) {
	for l.bound != nil {
		cancel := l.bound.cancel
		l.bound.removeLocked()
		l.canceling.Go(func() { cancel(cause) })
	}
}
