package warlockotel

import (
	"context"
	"errors"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/warlock-go/warlock"
)

const spanName = "warlock.lock.wait"

// recordSpan records a finished wait as a child of the span in ctx.
func (o *observer) recordSpan(ctx context.Context, e warlock.Event) {
	now := time.Now()
	_, span := o.tracer.Start(ctx, spanName, trace.WithTimestamp(now.Add(-e.Wait)))
	defer span.End(trace.WithTimestamp(now))
	if !span.IsRecording() {
		return
	}
	span.SetAttributes(seriesKey{e.Name, e.Mode}.attributes()...)
	span.SetAttributes(outcomeKey.String(string(outcomeOf(e))))
	span.SetAttributes(o.details(e)...)
	if e.Err == nil {
		return
	}
	kind := errorType(e.Err)
	span.SetAttributes(errorKey.String(kind))
	if o.keys {
		kind = e.Err.Error()
	}
	span.SetStatus(codes.Error, kind)
}

// details returns the attributes that only some spans have.
func (o *observer) details(e warlock.Event) (all []attribute.KeyValue) {
	if e.Kind == warlock.EventAcquired {
		all = append(all, pathKey.String(e.Path.String()), fenceKey.Int64(e.Fence))
	}
	if e.Owner != "" {
		all = append(all, ownerKey.String(strings.ToValidUTF8(e.Owner, "\uFFFD")))
	}
	if o.keys {
		all = append(all, lockKey.String(strings.ToValidUTF8(e.Key, "\uFFFD")))
	}
	return all
}

// errorType returns the error.type for err. Unlike err's message, it contains no key.
func errorType(err error) string {
	switch {
	case errors.Is(err, warlock.ErrUnavailable):
		return "unavailable"
	case errors.Is(err, context.DeadlineExceeded): // may also match ErrNotAcquired
		return "deadline_exceeded"
	case errors.Is(err, warlock.ErrNotAcquired):
		return "not_acquired"
	case errors.Is(err, context.Canceled):
		return "canceled"
	}
	return "_OTHER" // OpenTelemetry's fallback value
}
