// Package lazyctx has the contexts of requests: timeouts whose timers start only when they are
// needed, and a [Loan] of the caller's context.
package lazyctx

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// WithGracePeriod returns a context that ends d after ctx does, in real time.
// The caller must cancel it.
func WithGracePeriod(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if ctx.Done() == nil {
		return ctx, func() {}
	}
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		timer := time.AfterFunc(d, cancel)
		context.AfterFunc(longer, func() { timer.Stop() })
	})
	return longer, func() {
		stop()
		cancel()
	}
}

// A Timeout is like a context from context.WithTimeout, but starts its timer and
// registers with its parent only on the first call to Done. Most commands
// never need that (see [Await]), which saves a tenth of their CPU time.
type Timeout struct {
	context.Context // the parent
	deadline        time.Time
	grace           time.Duration // 0 unless it is from Detached

	once    sync.Once
	started atomic.Pointer[startedTimeout]
}

// A startedTimeout has the standard contexts behind a Timeout.
type startedTimeout struct {
	ctx, grace          context.Context
	cancel, cancelGrace context.CancelFunc
}

// WithTimeout returns a context that ends with parent, or after d. If parent has a
// deadline, it must be later. The caller must call Stop.
func WithTimeout(parent context.Context, d time.Duration) *Timeout {
	return &Timeout{Context: parent, deadline: time.Now().Add(d)}
}

// Detached returns a context that has the values of ctx, but ends only after d. The end of ctx
// begins the period of [Timeout.Grace] instead. Await notices that while it waits, so a prompt
// reply needs no other watch on ctx. Before any other wait, the caller must call Done. grace must
// be positive.
func Detached(ctx context.Context, d, grace time.Duration) *Timeout {
	t := WithTimeout(ctx, d)
	t.grace = grace
	return t
}

// Grace returns the context of [WithGracePeriod] for the arguments of Detached.
func (t *Timeout) Grace() context.Context { return t.start().grace }

func (t *Timeout) start() *startedTimeout {
	t.once.Do(func() {
		s := &startedTimeout{cancelGrace: func() {}}
		parent := t.Context
		if t.grace > 0 {
			s.grace, s.cancelGrace = WithGracePeriod(parent, t.grace)
			parent = context.WithoutCancel(parent)
		}
		s.ctx, s.cancel = context.WithDeadline(parent, t.deadline)
		t.started.Store(s)
	})
	return t.started.Load()
}

// Stop cancels t if its timer has started. Otherwise there is nothing to free,
// and t still ends at its deadline.
func (t *Timeout) Stop() {
	if s := t.started.Load(); s != nil {
		s.cancel()
		s.cancelGrace()
	}
}

func (t *Timeout) Deadline() (time.Time, bool) { return t.deadline, true }

func (t *Timeout) Done() <-chan struct{} { return t.start().ctx.Done() }

func (t *Timeout) Err() error {
	if t.started.Load() == nil && t.Context.Err() == nil && time.Until(t.deadline) > 0 {
		return nil
	}
	return t.start().ctx.Err()
}

// Await waits for done, and reports false if ctx ends first. tick is nil, or is closed within
// interval. A Timeout needs no timer until then.
func Await(ctx context.Context, done, tick <-chan struct{}, interval time.Duration) bool {
	select {
	case <-done:
		return true
	default:
	}
	if t, ok := ctx.(*Timeout); ok && tick != nil && time.Until(t.deadline) > interval {
		select {
		case <-done:
			return true
		case <-t.Context.Done():
		case <-tick:
		}
	}
	select {
	case <-done:
		return true
	case <-ctx.Done():
		return false
	}
}
