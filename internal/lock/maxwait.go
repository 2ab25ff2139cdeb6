package lock

import (
	"context"
	"time"
)

// A maxWaitError is the cause of a context that MaxWait has canceled.
type maxWaitError time.Duration

func (e maxWaitError) Error() string { return "wait timed out after " + time.Duration(e).String() }

// withMaxWait returns a copy of ctx that is canceled after d on g's clock, or ctx if d is 0.
// The caller must call stop when it has finished waiting.
func (g *group) withMaxWait(
	ctx context.Context, d time.Duration,
) (limited context.Context, stop func()) {
	if d == 0 {
		return ctx, func() {}
	}
	limited, cancel := context.WithCancelCause(ctx)
	var stopped chan struct{}
	if g.hooks.Track != nil { // hold the fake clock back until the call has given up
		stopped = make(chan struct{})
	}
	timer := g.clock.AfterFunc(d, func() {
		cancel(maxWaitError(d))
		if stopped != nil {
			<-stopped
		}
	})
	return limited, func() {
		timer.Stop()
		cancel(nil)
		if stopped != nil {
			close(stopped)
		}
	}
}
