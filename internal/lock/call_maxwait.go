package lock

import (
	"context"
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/lazyctx"
)

// A WaitLimit says when a call gives up. The zero value sets no limit.
type WaitLimit struct {
	MaxWait  time.Duration // positive, 0 for none, or NoWait
	Attempts int           // if positive, the call makes that many instead of queuing
}

// NoWait makes a call try once instead of waiting.
const NoWait time.Duration = -1

// NewWaitLimit returns the limit of d alone. Less than a millisecond leaves no time for a request.
func NewWaitLimit(d time.Duration) WaitLimit {
	if d < time.Millisecond {
		return WaitLimit{MaxWait: NoWait}
	}
	return WaitLimit{MaxWait: d}
}

// attempts returns how many attempts a call may make, or 0 if it waits in the queue.
func (l WaitLimit) attempts() int {
	if l.MaxWait == NoWait {
		return 1
	}
	return l.Attempts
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
	if limited, ok := lazyctx.Lender(ctx).(*maxWaitContext); ok {
		return limited.deadline
	}
	if deadline, ok := ctx.Deadline(); ok && ctx.Done() != nil {
		return deadline
	}
	return time.Time{}
}

// withMaxWait returns a copy of ctx that is canceled after d on g's clock, or ctx if d is not
// positive. The caller must call stop when it has finished waiting.
func (g *group) withMaxWait(
	ctx context.Context, d time.Duration,
) (limited context.Context, stop func()) {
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
	var once sync.Once // cancel reads ctx, so stop must wait for the timer's call
	timer := g.clock.AfterFunc(d, func() {
		once.Do(func() { cancel(maxWaitError(d)) })
		if stopped != nil {
			<-stopped
		}
	})
	return &maxWaitContext{Context: limited, deadline: deadline}, func() {
		timer.Stop()
		once.Do(func() { cancel(nil) })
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
