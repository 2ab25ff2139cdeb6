package lazyctx_test

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/warlock-go/warlock/internal/lazyctx"
)

type valueKey struct{}

var errShutdown = errors.New("shutdown")

// In each case the parent is canceled with errShutdown after cancel.
var timeoutCases = []struct {
	name            string
	timeout, cancel time.Duration
	ends            time.Duration
	err, cause      error
}{
	{"a short timeout", 30 * ms, never, 30 * ms, exceeded, exceeded},
	{"a long timeout", 730 * ms, never, 730 * ms, exceeded, exceeded},
	{"canceled early", 730 * ms, 30 * ms, 30 * ms, context.Canceled, errShutdown},
	{"canceled late", 730 * ms, 430 * ms, 430 * ms, context.Canceled, errShutdown},
}

const ms, never = time.Millisecond, time.Hour

var exceeded = context.DeadlineExceeded

func canceledAfter(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithCancelCause(context.WithValue(t.Context(), valueKey{}, "value"))
	time.AfterFunc(d, func() { cancel(errShutdown) })
	return ctx
}

// A Timeout behaves like a standard context, whether or not Done is called before it ends.
func TestTimeoutEnds(t *testing.T) {
	for _, c := range timeoutCases {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				parent := canceledAfter(t, c.cancel)
				idle, awaited := lazyctx.WithTimeout(parent, c.timeout), lazyctx.WithTimeout(parent, c.timeout)
				child, cancel := context.WithCancel(awaited)
				defer cancel()
				check := func(err, cause error) {
					t.Helper()
					synctest.Wait()
					for i, ctx := range []context.Context{idle, awaited, child} {
						value := ctx.Value(valueKey{})
						if ctx.Err() != err || context.Cause(ctx) != cause || value != "value" {
							t.Errorf("context %d: error %v, cause %v, value %v; want %v, %v, value",
								i, ctx.Err(), context.Cause(ctx), value, err, cause)
						}
					}
				}
				time.Sleep(c.ends - time.Nanosecond)
				check(nil, nil)
				time.Sleep(time.Nanosecond)
				check(c.err, c.cause)
			})
		})
	}
}

// A child that ends after Return is not kept by the caller's context.
func TestLoanLetsGoOfItsChildren(t *testing.T) {
	ctx, loan := lazyctx.Borrow(t.Context())
	data := new([1 << 10]byte)
	alive := weak.Make(data)
	stop := context.AfterFunc(ctx, func() { clear(data[:]) })
	loan.Return()
	stop()
	runtime.GC()
	if alive.Value() != nil {
		t.Error("the function is still registered")
	}
}

func TestReturnedLoanEndsWithItsLender(t *testing.T) {
	lender, cancel := context.WithCancel(t.Context())
	ctx, loan := lazyctx.Borrow(lender)
	loan.Return()
	before := ctx.Err()
	cancel()
	<-ctx.Done()
	if before != nil || ctx.Err() == nil {
		t.Errorf("Err is %v before the end, and %v after it", before, ctx.Err())
	}
}
