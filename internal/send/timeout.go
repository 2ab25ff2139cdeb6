package send

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A Timeout is like a context from context.WithTimeout, but starts its timer and
// registers with its parent only on the first call to Done. Most batched commands
// never need that (see nodeQueue.await), which saves a tenth of their CPU time.
type Timeout struct {
	parent   context.Context
	detached bool // use only parent's values
	deadline time.Time

	once    sync.Once
	started atomic.Bool     // ctx and cancel are set
	ctx     context.Context // the equivalent standard context
	cancel  context.CancelFunc
}

// WithTimeout returns a context that ends with parent, or after d. The caller must call Stop.
func WithTimeout(parent context.Context, d time.Duration) *Timeout {
	deadline := time.Now().Add(d)
	if earlier, ok := parent.Deadline(); ok && earlier.Before(deadline) {
		deadline = earlier
	}
	return &Timeout{parent: parent, deadline: deadline}
}

// WithDetachedTimeout is like WithTimeout(context.WithoutCancel(parent), d).
func WithDetachedTimeout(parent context.Context, d time.Duration) *Timeout {
	return &Timeout{parent: parent, detached: true, deadline: time.Now().Add(d)}
}

// canceled returns a channel that is closed if t is canceled early, or nil.
func (t *Timeout) canceled() <-chan struct{} {
	if t.detached {
		return nil
	}
	return t.parent.Done()
}

func (t *Timeout) start() context.Context {
	t.once.Do(func() {
		parent := t.parent
		_, hasDeadline := parent.Deadline()
		if t.detached && (hasDeadline || parent.Done() != nil) {
			parent = context.WithoutCancel(parent)
		}
		t.ctx, t.cancel = context.WithDeadline(parent, t.deadline)
		t.started.Store(true)
	})
	return t.ctx
}

// Stop cancels t if its timer has started. Otherwise there is nothing to free,
// and t still ends at its deadline.
func (t *Timeout) Stop() {
	if t.started.Load() {
		t.cancel()
	}
}

func (t *Timeout) Deadline() (time.Time, bool) { return t.deadline, true }

func (t *Timeout) Done() <-chan struct{} { return t.start().Done() }

func (t *Timeout) Err() error {
	if !t.started.Load() && (t.detached || t.parent.Err() == nil) && time.Until(t.deadline) > 0 {
		return nil
	}
	return t.start().Err()
}

// Value uses the standard context once it exists, so that context.Cause and
// derived contexts find it.
func (t *Timeout) Value(key any) any {
	if t.started.Load() {
		return t.ctx.Value(key)
	}
	return t.parent.Value(key)
}
