package lease

import (
	"container/list"
	"context"
)

// A Binding ties a context to a lease. It does the job of context.AfterFunc on the lease's
// Context with one allocation instead of a dozen.
type Binding = *list.Element

// Bind has cancel called when the lease ends or has ended, with the cause that Context has
// then. cancel runs on a goroutine of its own, because it calls methods of the user's context.
func (l *Lease) Bind(cancel context.CancelCauseFunc) Binding {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.bound.PushBack(cancel)
	if l.checkLocked(l.terms.Clock.Now()); l.ended != nil {
		l.cancelBoundLocked(l.causeLocked())
	}
	return b
}

// Unbind undoes Bind. It does nothing if b is nil or has been cancelled.
func (l *Lease) Unbind(b Binding) {
	if b != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.bound.Remove(b)
	}
}

// CancelBound cancels the contexts that are bound now. The lease goes on.
func (l *Lease) CancelBound() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cancelBoundLocked(context.Canceled)
}

func (l *Lease) cancelBoundLocked(cause error) {
	for l.bound.Len() > 0 {
		go l.bound.Remove(l.bound.Front()).(context.CancelCauseFunc)(cause)
	}
}
