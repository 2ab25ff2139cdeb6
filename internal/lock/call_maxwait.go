package lock

import (
	"context"
	"time"
)

// A MaxWait limits how long a call waits for a lock. It is positive, or one of the constants.
type MaxWait time.Duration

const (
	noLimit MaxWait = 0
	NoWait  MaxWait = -1 // a call tries once instead of waiting
)

// NewMaxWait returns the limit d. Less than a millisecond leaves no time for a request.
func NewMaxWait(d time.Duration) MaxWait {
	if d < time.Millisecond {
		return NoWait
	}
	return MaxWait(d)
}

// A maxWaitError is the cause of a context that MaxWait has canceled.
type maxWaitError time.Duration

func (e maxWaitError) Error() string { return "wait timed out after " + time.Duration(e).String() }

// A maxWaitContext is a context that MaxWait cancels. Its Deadline method does not say so, because
// go-redis would then close the connection of a request in flight.
type maxWaitContext struct {
	context.Context
	deadline time.Time // the result of waitDeadline
}

// waitDeadline returns when a wait under ctx ends if the lock's clock keeps pace with real time,
// or zero if that is unknown.
func waitDeadline(ctx context.Context) time.Time {
	if limited, ok := ctx.(*maxWaitContext); ok {
		return limited.deadline
	}
	if deadline, ok := ctx.Deadline(); ok && ctx.Done() != nil {
		return deadline
	}
	return time.Time{}
}

// withMaxWait returns a copy of ctx that is canceled after maxWait on g's clock, or ctx if that is
// no duration. The caller must call stop when it has finished waiting.
func (g *group) withMaxWait(
	ctx context.Context, maxWait MaxWait,
) (limited context.Context, stop func()) {
	d := time.Duration(maxWait)
	if d <= 0 {
		return ctx, func() {}
	}
	deadline := time.Now().Add(d)
	if outer := waitDeadline(ctx); !outer.IsZero() && outer.Before(deadline) {
		deadline = outer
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
	return &maxWaitContext{Context: limited, deadline: deadline}, func() {
		timer.Stop()
		cancel(nil)
		if stopped != nil {
			close(stopped)
		}
	}
}

// A reason is why a request is withdrawn. It decides how long a call waits for that.
type reason uint8

const (
	unneeded reason = iota // for example, because the call has timed out
	canceled               // by the program, which may be about to exit

	reasons
)

// reasonOf returns the reason of a call under ctx that gives up.
func reasonOf(ctx context.Context) reason {
	if _, maxWait := context.Cause(ctx).(maxWaitError); ctx.Err() == context.Canceled && !maxWait {
		return canceled
	}
	return unneeded
}
