package warlockotel_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
	warlockotel "github.com/warlock-go/warlock/otel"
)

// onlySpan returns the single span and checks that its attributes, without the common prefix,
// equal want.
func (r *recorder) onlySpan(want map[string]string) tracetest.SpanStub {
	r.t.Helper()
	spans := r.spans.GetSpans()
	if len(spans) != 1 || spans[0].Name != "warlock.lock.wait" {
		r.t.Fatalf("got the spans %v", spans)
	}
	got := make(map[string]string)
	for _, a := range spans[0].Attributes {
		got[short(string(a.Key))] = a.Value.String()
	}
	if !maps.Equal(got, want) {
		r.t.Errorf("the span has %v, want %v", got, want)
	}
	return spans[0]
}

// A call that waits records a child span that covers the wait. Other calls record none.
func TestWaitSpan(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		holder := warlock.NewMutex(s.Client(), key, ttl, warlock.WithOwner("api-7"))
		m := warlock.NewMutex(s.Client(), key, ttl,
			warlock.WithName("invoices"), warlock.WithObserver(r))
		locktest.LockOnce(t, m)
		locktest.Lock(t, holder)
		if m.TryLock() {
			t.Fatal("TryLock succeeded on a held lock")
		}
		ctx, parent := r.traces.Tracer("test").Start(t.Context(), "request")
		began := time.Now()
		time.AfterFunc(time.Second, holder.Unlock)
		if err := m.LockContext(ctx); err != nil {
			t.Fatal(err)
		}
		defer m.Unlock()
		span := r.onlySpan(map[string]string{
			"name": "invoices", "mode": "write", "outcome": "acquired", "path": "queued",
			"fence": fmt.Sprint(m.Lease().Fence()), "owner": "api-7",
		})
		if span.Parent.SpanID() != parent.SpanContext().SpanID() || span.Status.Code != codes.Unset {
			t.Errorf("the span has the parent %v and the status %v", span.Parent, span.Status)
		}
		if !span.StartTime.Equal(began) || span.EndTime.Sub(began) != time.Second {
			t.Errorf("the span is from %v to %v, want a second from %v",
				span.StartTime, span.EndTime, began)
		}
	})
}

// A failed wait has an error status, which includes the key only with WithKeys.
func TestFailedWaitSpan(t *testing.T) {
	for _, opts := range [][]warlockotel.Option{nil, {warlockotel.WithKeys()}} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			const key = "lock:\xff" // an exporter would reject invalid UTF-8
			r := newRecorder(t, opts...)
			locktest.Lock(t, warlock.NewMutex(s.Client(), key, ttl, warlock.WithOwner("api-7")))
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(time.Second, cancel)
			err := warlock.NewMutex(s.Client(), key, ttl, warlock.WithObserver(r)).LockContext(ctx)
			want := map[string]string{
				"mode": "write", "outcome": "not_acquired", "error.type": "canceled", "owner": "api-7",
			}
			text := "canceled"
			if opts != nil {
				want["key"] = "lock:\uFFFD"
				text = err.Error()
			}
			span := r.onlySpan(want)
			if span.Status.Code != codes.Error || span.Status.Description != text {
				t.Errorf("the status is %v", span.Status)
			}
			if all := fmt.Sprint(span); strings.Contains(all, "lock:") != (opts != nil) {
				t.Errorf("the span is %s", all)
			}
		})
	}
}

// A failed wait's error decides its outcome, and its span's error.type.
func TestOutcomesOfFailedWaits(t *testing.T) {
	for _, c := range []struct {
		err                error
		outcome, errorType string
	}{
		{warlock.ErrNotAcquired, "not_acquired", "not_acquired"},
		{context.Canceled, "not_acquired", "canceled"},
		{errors.Join(warlock.ErrNotAcquired, context.DeadlineExceeded),
			"not_acquired", "deadline_exceeded"},
		{errors.Join(warlock.ErrUnavailable, context.DeadlineExceeded), "error", "unavailable"},
		{redis.ErrClosed, "error", "_OTHER"},
	} {
		r := newRecorder(t)
		r.Observe(t.Context(), warlock.Event{Kind: warlock.EventWaiting, Mode: warlock.ModeWrite})
		r.Observe(t.Context(), warlock.Event{
			Kind: warlock.EventNotAcquired, Mode: warlock.ModeWrite, Waited: true, Err: c.err,
		})
		r.want(map[string]int64{"wait.duration{mode=write outcome=" + c.outcome + "}": 1})
		r.onlySpan(map[string]string{"mode": "write", "outcome": c.outcome, "error.type": c.errorType})
	}
}

// A refused try has no error, and is not counted as one.
func TestOutcomeOfARefusedTry(t *testing.T) {
	r := newRecorder(t)
	r.Observe(t.Context(), warlock.Event{Kind: warlock.EventNotAcquired, Mode: warlock.ModeWrite})
	r.want(map[string]int64{"wait.duration{mode=write outcome=not_acquired}": 1})
}
