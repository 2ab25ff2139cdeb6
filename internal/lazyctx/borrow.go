package lazyctx

import (
	"context"
	"sync"
	"time"
)

// A Loan stands in for a caller's context until the call returns. A request can outlive its call,
// and go-redis and hooks read its context. By then a server may be using the caller's for another
// HTTP request, as it does with a *gin.Context. So a Loan that has been returned has no values, and
// calls no method of that context. It still ends with it.
type Loan struct {
	done     <-chan struct{}
	deadline time.Time

	mu       sync.RWMutex    // guards the following
	lender   context.Context // nil after Return
	canceler any             // set by Return; see cancelerKey
}

// Borrow returns the context for the requests of a call under ctx. The call must end with Return.
// loan is nil if ctx needs none.
func Borrow(ctx context.Context) (_ context.Context, loan *Loan) {
	if _, isLoan := ctx.(*Loan); isLoan || ctx == context.Background() {
		return ctx, nil
	}
	loan = &Loan{lender: ctx, done: ctx.Done()}
	loan.deadline, _ = ctx.Deadline()
	return loan, loan
}

// Return ends the use of the caller's context. l may be nil.
func (l *Loan) Return() {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.canceler = l.lender.Value(cancelerKey)
	l.lender = nil
}

// Lender undoes Borrow. Only the call itself may use it, before it returns.
func Lender(ctx context.Context) context.Context {
	if l, ok := ctx.(*Loan); ok {
		return l.lender
	}
	return ctx
}

func (l *Loan) Done() <-chan struct{} { return l.done }

func (l *Loan) Deadline() (time.Time, bool) { return l.deadline, !l.deadline.IsZero() }

func (l *Loan) Err() error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.lender != nil {
		return l.lender.Err()
	}
	select {
	case <-l.done:
		return context.Canceled
	default:
		return nil
	}
}

func (l *Loan) Value(key any) any {
	l.mu.RLock()
	defer l.mu.RUnlock()
	switch {
	case l.lender != nil:
		return l.lender.Value(key)
	case key == cancelerKey:
		return l.canceler
	}
	return nil
}

// cancelerKey is the key by which package context finds the list of a context's children. A child
// that ends after Return must still get off that list, or a long-lived context would keep it.
var cancelerKey = func() any {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	spy := &keySpy{Context: ended}
	_ = context.Cause(spy)
	return spy.key
}()

// A keySpy records the key that it is asked for.
type keySpy struct {
	context.Context
	key any
}

func (s *keySpy) Value(key any) any {
	s.key = key
	return nil
}
