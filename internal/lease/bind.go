package lease

import (
	"container/list"
	"context"
)

// A Binding ties a context to a lease. It is like context.AfterFunc on the
// lease's Context, but needs one allocation instead of a dozen.
type Binding = *list.Element

// Bind arranges for cancel to be called with the Context's cause once the lease has
// ended. It runs on its own goroutine, because it calls into the user's context.
// If the lease has already ended, Bind does nothing and returns nil.
func (l *Lease) Bind(cancel context.CancelCauseFunc) Binding {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.checkLocked(l.config.Clock.Now())
	if l.ended != nil {
		return nil
	}
	return l.bound.PushBack(cancel)
}

// Unbind undoes Bind. It does nothing if b is nil or already canceled.
func (l *Lease) Unbind(b Binding) {
	if b != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.bound.Remove(b)
	}
}

// CancelBound cancels the currently bound contexts without ending the lease.
func (l *Lease) CancelBound() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cancelBoundLocked(context.Canceled)
}

func (l *Lease) cancelBoundLocked(cause error) {
	for l.bound.Len() > 0 {
		cancel := l.bound.Remove(l.bound.Front()).(context.CancelCauseFunc)
		l.canceling.Go(func() { cancel(cause) })
	}
}
