package lock

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/send"
)

// A call is the goroutine that wants the lock, and what came of that. The mu of
// the Lock guards it until the goroutine is served.
type call struct {
	ctx    context.Context // the caller's
	woken  chan struct{}   // tells the goroutine that it is served, or refused; nil: it does not sleep
	served bool            // the goroutine has the lock, or has failed
	hold   *Hold           // under which it has the lock; nil: it has failed

	// Why it has failed.
	problem error           // of the last request; nil: the lock is taken
	barred  bool            // no waiting helps against the problem
	gone    <-chan struct{} // closed when nothing of the call is left in Redis; nil: nothing is
	refusal refusal         // says who had the lock, if Redis has said so
	came    uint64          // refusals of that number or a later one have come since it did; 0: it has not come

	blocked bool // at a gate, it has waited for more than its first request

	*visit // nil: nobody observes
}

// serve wakes the goroutine, which has its hold or has failed.
func (c *call) serve() {
	c.served = true
	if c.woken != nil {
		c.woken <- struct{}{}
	}
}

// Lock waits for as long as it takes. It panics with an error that no waiting
// can mend.
func (l *Lock) Lock(mode Mode) {
	if _, err := l.visit(context.Background(), mode, (*Lock).getDurable); err != nil {
		panic(repanic(err))
	}
}

// repanic returns err, unless a hook of the client has panicked during the call.
// The panic travels as an error until the call has cleaned up, and continues here.
func repanic(err error) error {
	if err != nil {
		send.Repanic(err)
	}
	return err
}

// getDurable is get. If too few replicas have a grant, it tries again.
func (l *Lock) getDurable(w *waiter) (*Hold, error) {
	for pauses := polls; ; w.again() {
		h, err := l.get(w)
		if !errors.Is(err, ErrNotDurable) {
			return h, err
		}
		l.waits(w)
		l.warn("warlock: too few replicas have the lock; retrying", err)
		<-time.After(pauses.NextJittered())
	}
}

// LockContext waits until ctx ends, or until the tries are used up.
func (l *Lock) LockContext(ctx context.Context, mode Mode) error {
	_, err := l.acquire(ctx, mode)
	return err
}

// acquire locks as LockContext does.
func (l *Lock) acquire(ctx context.Context, mode Mode) (*Hold, error) {
	l.check()
	ctx, stop := l.WithMaxWait(ctx)
	defer stop()
	get := (*Lock).get
	if l.Attempts > 0 {
		get = (*Lock).tryOften
	}
	h, err := l.visit(ctx, mode, get)
	return h, repanic(err)
}

// get waits until the goroutine has the lock, its context ends, or no waiting
// can help.
func (l *Lock) get(w *waiter) (*Hold, error) {
	l.check()
	if w.ctx.Err() == nil && l.await(w.ctx, w) {
		return w.hold, nil
	}
	return nil, l.failure(w)
}

// TryLock tries once, and logs an error.
func (l *Lock) TryLock(mode Mode) bool {
	h, err := l.try(context.Background(), mode)
	if err != nil {
		l.logTryError(names[mode].try, err)
	}
	return h != nil
}

// TryLockContext tries once.
func (l *Lock) TryLockContext(ctx context.Context, mode Mode) (bool, error) {
	h, err := l.try(ctx, mode)
	return h != nil, err
}

// try locks if that can be done at once. It returns neither hold nor error if
// the lock is taken.
func (l *Lock) try(ctx context.Context, mode Mode) (*Hold, error) {
	l.check()
	h, err := l.visit(ctx, mode, (*Lock).tryOnce)
	return h, repanic(err)
}

// TryLockNoPanic is TryLockContext for writing, but returns the panic of a hook as an error.
func (l *Lock) TryLockNoPanic(ctx context.Context) (bool, error) {
	h, err := l.visit(ctx, Write, (*Lock).tryOnce)
	return h != nil, err
}

func (l *Lock) tryOnce(w *waiter) (*Hold, error) {
	switch {
	case l.attempt(w):
		return w.hold, nil
	case w.problem == nil && w.ctx.Err() == nil:
		return nil, nil
	}
	return nil, l.failure(w)
}

// attempt reports whether w gets the lock at once. It does not wait for an
// answer beyond the ttl, after which no grant is worth anything.
func (l *Lock) attempt(w *waiter) bool {
	if w.ctx.Err() != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(w.ctx, l.answerTime()) // a connection may hang
	defer cancel()
	w.try = true
	return l.await(ctx, w)
}

// tryOften makes as many tries as WithRetry says.
func (l *Lock) tryOften(w *waiter) (*Hold, error) {
	done := l.track() // except during the pauses
	defer func() { done() }()
	for n := 1; ; n++ {
		switch {
		case l.attempt(w):
			return w.hold, nil
		case w.barred || w.ctx.Err() != nil:
			return nil, l.failure(w)
		case n == l.Attempts:
			return nil, l.exhausted(w)
		}
		l.waits(w)
		if w.problem != nil {
			l.cannotAsk(w.problem)
		}
		timer := l.Clock.NewTimer(l.RetryInterval)
		done()
		select {
		case <-timer.Chan():
		case <-w.ctx.Done():
		}
		done = l.track()
		if timer.Stop(); w.ctx.Err() != nil {
			return nil, l.failure(w)
		}
		w.again()
	}
}

// again prepares w for another time in the line. If that comes to nothing, because the
// context ends, the last failure still counts.
func (w *waiter) again() {
	w.woken, w.served, w.hold, w.barred, w.gone = nil, false, nil, false, nil
}
