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
	"github.com/warlock-go/warlock/internal/test/redistest"
	warlockotel "github.com/warlock-go/warlock/otel"
)

// attributesOf returns the attributes of a span, without the common prefix.
func attributesOf(span tracetest.SpanStub) map[string]string {
	all := make(map[string]string)
	for _, a := range span.Attributes {
		all[short(string(a.Key))] = a.Value.String()
	}
	return all
}

// waitSpans returns the wait spans recorded so far and resets the exporter.
func (r *recorder) waitSpans() (all []tracetest.SpanStub) {
	for _, span := range r.spans.GetSpans() {
		if span.Name == "warlock.lock.wait" {
			all = append(all, span)
		}
	}
	r.spans.Reset()
	return all
}

// onlySpan returns the single wait span and checks that its attributes equal want.
func (r *recorder) onlySpan(want map[string]string) tracetest.SpanStub {
	r.t.Helper()
	spans := r.waitSpans()
	if len(spans) != 1 {
		r.t.Fatalf("got %d spans", len(spans))
	}
	if got := attributesOf(spans[0]); !maps.Equal(got, want) {
		r.t.Errorf("the span has %v, want %v", got, want)
	}
	return spans[0]
}

// A call that waits records a child span that covers the wait.
func TestWaitSpan(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		holder := warlock.NewMutex(s.Client(), key, long, warlock.WithOwner("api-7"))
		m := warlock.NewMutex(s.Client(), key, long,
			warlock.WithName("invoices"), warlock.WithObserver(r))
		lock(t, holder)
		ctx, parent := r.traces.Tracer("test").Start(testContext(t), "request")
		began := time.Now()
		done := lockAsync(ctx, m)
		r.eventually("waiting{mode=write name=invoices}", 1)
		time.Sleep(time.Second)
		unlock(t, holder)
		if err := lockResult(t, done); err != nil {
			t.Fatal(err)
		}
		span := r.onlySpan(map[string]string{
			"name": "invoices", "mode": "write", "outcome": "acquired", "path": "queued",
			"fence": fmt.Sprint(m.Lease().Fence()), "owner": "api-7",
		})
		unlock(t, m)
		if span.Parent.SpanID() != parent.SpanContext().SpanID() {
			t.Errorf("the span has the parent %v", span.Parent)
		}
		if span.Status.Code != codes.Unset {
			t.Errorf("the span has the status %v", span.Status)
		}
		ended := began.Add(time.Second)
		if !span.StartTime.Equal(began) || !span.EndTime.Equal(ended) {
			t.Errorf("the span is from %v to %v, want %v to %v",
				span.StartTime, span.EndTime, began, ended)
		}
	})
}

// A call that does not wait records no span.
func TestNoSpanWithoutAWait(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		m := warlock.NewMutex(s.Client(), key, long, warlock.WithObserver(r))
		lock(t, m)
		if m.TryLock() {
			t.Fatal("TryLock succeeded on a held lock")
		}
		unlock(t, m)
		if spans := r.waitSpans(); len(spans) != 0 {
			t.Errorf("got %d spans", len(spans))
		}
	})
}

// A failed wait has an error status, which includes the key only with WithKeys.
func TestFailedWaitSpan(t *testing.T) {
	for name, opts := range map[string][]warlockotel.Option{
		"without keys": nil, "with keys": {warlockotel.WithKeys()},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const key = "lock:\xff" // an exporter would reject invalid UTF-8
				r := newRecorder(t, opts...)
				lock(t, warlock.NewMutex(s.Client(), key, long, warlock.WithOwner("api-7")))
				m := warlock.NewMutex(s.Client(), key, long, warlock.WithObserver(r))
				ctx, cancel := context.WithCancel(t.Context())
				done := lockAsync(ctx, m)
				r.eventually("waiting{mode=write}", 1)
				cancel()
				err := lockResult(t, done)
				want := map[string]string{
					"mode": "write", "outcome": "not_acquired", "error.type": "canceled",
					"owner": "api-7",
				}
				text := "canceled"
				if opts != nil {
					want["key"], text = "lock:\uFFFD", err.Error()
				}
				span := r.onlySpan(want)
				if span.Status.Code != codes.Error || span.Status.Description != text {
					t.Errorf("the status is %v", span.Status)
				}
				if all := fmt.Sprint(span); strings.Contains(all, "lock:") != (opts != nil) {
					t.Errorf("the span is %s", all)
				}
			})
		})
	}
}

// A span's error.type distinguishes WithMaxWait from a context deadline.
func TestSpanErrorTypeOnTimeout(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		lock(t, warlock.NewMutex(s.Client(), key, long, warlock.WithOwner("api-7")))
		m := func(opts ...warlock.Option) *warlock.Mutex {
			return warlock.NewMutex(s.Client(), key, long, append(opts, warlock.WithObserver(r))...)
		}
		want := map[string]string{
			"mode": "write", "outcome": "not_acquired", "error.type": "not_acquired", "owner": "api-7",
		}
		err := m(warlock.WithMaxWait(time.Second)).LockContext(t.Context())
		if !errors.Is(err, warlock.ErrNotAcquired) {
			t.Fatal(err)
		}
		r.onlySpan(want)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := m().LockContext(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		want["error.type"] = "deadline_exceeded"
		r.onlySpan(want)
	})
}

// A span's error.type distinguishes an outage from other errors.
func TestSpanErrorTypeOnFailure(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		client := s.Client(func(o *redis.Options) { o.MaxRetries = -1 })
		s.Kill()
		down := warlock.NewMutex(client, key, long,
			warlock.WithRetry(2, time.Millisecond), warlock.WithObserver(r))
		if err := down.LockContext(testContext(t)); !errors.Is(err, warlock.ErrUnavailable) {
			t.Fatal(err)
		}
		r.onlySpan(map[string]string{"mode": "write", "outcome": "error", "error.type": "unavailable"})
		r.Observe(t.Context(), warlock.Event{
			Kind: warlock.EventNotAcquired, Mode: warlock.ModeWrite, Waited: true,
			Err: warlock.ErrBadKey,
		})
		r.onlySpan(map[string]string{"mode": "write", "outcome": "error", "error.type": "_OTHER"})
	})
}
