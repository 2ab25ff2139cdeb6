package send

import (
	"context"
	"time"
)

// Wait runs op, which sends commands, and returns its error. If ctx ends first,
// Wait returns ctx's error; op keeps running and its error is sent on late.
//
// If ctx can never end, op runs inline. A panic in op propagates, as in Finally.
func Wait(ctx context.Context, op func() error) (late <-chan error, err error) {
	if ctx.Done() == nil {
		return nil, op()
	}
	done := make(chan error, 1)
	Go(op, func(err error) { done <- err })
	select {
	case err := <-done:
		return nil, err
	case <-ctx.Done():
		return done, ctx.Err()
	}
}

// WithoutDeadline returns a context that ends with ctx but reports no deadline,
// so that even a client that honors deadlines reads a sent command's reply.
func WithoutDeadline(ctx context.Context) context.Context { return withoutDeadline{ctx} }

type withoutDeadline struct{ context.Context }

func (withoutDeadline) Deadline() (time.Time, bool) { return time.Time{}, false }

// WithGracePeriod returns a context that ends d after ctx does, in real time.
// The caller must cancel it.
func WithGracePeriod(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	if ctx.Done() == nil {
		return longer, cancel
	}
	stop := context.AfterFunc(ctx, func() {
		timer := time.AfterFunc(d, cancel)
		context.AfterFunc(longer, func() { timer.Stop() })
	})
	return longer, func() { stop(); cancel() }
}
