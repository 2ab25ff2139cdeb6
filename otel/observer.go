package warlockotel

import (
	"context"
	"errors"

	"go.opentelemetry.io/otel/trace"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
)

// An observer turns events into metrics and spans. It is safe for concurrent use.
type observer struct {
	instruments
	tracer trace.Tracer
	keys   bool // see WithKeys
	series cache
}

// A renewal is late if its reply arrives with less than TTL/lateDivisor left.
// The first attempt is sent with 2/3 of the TTL left and retried every sixth,
// so by then three attempts have failed or timed out.
const lateDivisor = 6

// Observe implements [warlock.Observer].
func (o *observer) Observe(ctx context.Context, e warlock.Event) {
	if ctx.Err() != nil { // instruments may drop measurements made with a done context
		ctx = context.WithoutCancel(ctx)
	}
	s := o.series.get(seriesKey{e.Name, e.Mode}, o.initCounters)
	switch e.Kind {
	case warlock.EventWaiting:
		o.waiting.Add(ctx, 1, s.plain.add...)
	case warlock.EventAcquired:
		o.held.Add(ctx, 1, s.plain.add...)
		o.recordWait(ctx, s, e, s.acquiredBy(e.Path))
	case warlock.EventNotAcquired:
		o.recordWait(ctx, s, e, s.notAcquired[outcomeOf(e)])
	case warlock.EventReleased:
		o.held.Add(ctx, -1, s.plain.add...)
		o.holds.Record(ctx, e.Held.Seconds(), s.ended[endOf(e)].record...)
	case warlock.EventLost:
		o.lost.Add(ctx, 1, s.lost[causeOf(e.Err)].add...)
	case warlock.EventRenewed:
		o.slack.Record(ctx, e.Slack.Seconds(), s.plain.record...)
		if e.Slack < e.TTL/lateDivisor {
			o.late.Add(ctx, 1, s.plain.add...)
		}
	case warlock.EventRenewalFailed:
		o.failed.Add(ctx, 1, s.plain.add...)
	case warlock.EventRetained:
		o.retained.Add(ctx, 1, s.plain.add...)
	case warlock.EventReturned:
		o.retained.Add(ctx, -1, s.plain.add...)
	case warlock.EventRecalled:
		o.recalls.Add(ctx, 1, s.plain.add...)
	}
}

// initCounters exports a 0 for each counter, because Prometheus misses the
// first increase of a series that starts at 1.
func (o *observer) initCounters(s *series) {
	ctx := context.Background()
	for _, l := range s.lost {
		o.lost.Add(ctx, 0, l.add...)
	}
	o.failed.Add(ctx, 0, s.plain.add...)
	o.late.Add(ctx, 0, s.plain.add...)
	o.recalls.Add(ctx, 0, s.plain.add...)
}

// recordWait records the end of a lock call, whether or not it succeeded.
func (o *observer) recordWait(ctx context.Context, s *series, e warlock.Event, l attrSet) {
	o.waits.Record(ctx, e.Wait.Seconds(), l.record...)
	if e.Waited {
		o.waiting.Add(ctx, -1, s.plain.add...)
		o.recordSpan(ctx, e)
	}
}

// An outcome is the result of a lock call.
type outcome string

const (
	acquired    outcome = "acquired"
	notAcquired outcome = "not_acquired" // the lock was busy, or the call gave up
	failed      outcome = "error"        // a transient or permanent error
)

func outcomeOf(e warlock.Event) outcome {
	switch {
	case e.Kind == warlock.EventAcquired:
		return acquired
	case e.Err == nil:
		return notAcquired
	case errors.Is(e.Err, warlock.ErrUnavailable): // may also wrap the errors below
		return failed
	case errors.Is(e.Err, warlock.ErrNotAcquired), errors.Is(e.Err, context.Canceled),
		errors.Is(e.Err, context.DeadlineExceeded):
		return notAcquired
	}
	return failed
}

// A holdEnd is how a hold ended.
type holdEnd string

const (
	released holdEnd = "released"
	lost     holdEnd = "lost" // before the unlock
)

func endOf(e warlock.Event) holdEnd {
	if errors.Is(e.Err, warlock.ErrLeaseLost) {
		return lost
	}
	return released
}

// A lossCause is why a lease was lost.
type lossCause string

const (
	expired     lossCause = "expired"     // a pause, renewal stopped, or no reply at all
	taken       lossCause = "taken"       // the key was deleted, overwritten or evicted
	unreachable lossCause = "unreachable" // expired after a failed renewal
)

func causeOf(err error) lossCause {
	switch {
	case errors.Is(err, lease.ErrTaken):
		return taken
	case errors.Is(err, lease.ErrRenewalFailed):
		return unreachable
	}
	return expired
}
