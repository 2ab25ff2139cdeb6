// Package warlockotel exports OpenTelemetry metrics and spans for warlock locks.
//
//	observer, err := warlockotel.New()
//	// ...
//	mu := warlock.NewMutex(client, "lock:invoice:42", ttl,
//		warlock.WithName("invoices"), warlock.WithObserver(observer))
//
// Share one Observer among all locks in a process. For alerts, see
// docs/operations.md in the repository.
//
// # Metrics
//
// The Prometheus names are in parentheses.
//
//   - warlock.lock.wait.duration (warlock_lock_wait_duration_seconds):
//     time until a call acquired the lock or gave up; a DoAll or LockAll that
//     succeeds counts once for each ID
//   - warlock.lock.hold.duration (warlock_lock_hold_duration_seconds):
//     time from acquisition to unlock
//   - warlock.lock.renewal.slack (warlock_lock_renewal_slack_seconds):
//     time left on a lease when the reply to its renewal arrived
//   - warlock.lock.held (warlock_lock_held): locks not yet unlocked, counting
//     each reader
//   - warlock.lock.waiting (warlock_lock_waiting): calls waiting for a lock
//   - warlock.lock.retained (warlock_lock_retained): idle locks kept by
//     [warlock.WithRetention]
//   - warlock.lock.lost (warlock_lock_lost_total): leases lost before the unlock
//   - warlock.lock.renewal.failed (warlock_lock_renewal_failed_total):
//     renewals that failed and were retried
//   - warlock.lock.renewal.late (warlock_lock_renewal_late_total):
//     renewals confirmed with less than a sixth of the TTL left
//   - warlock.lock.recalls (warlock_lock_recalls_total): held or retained locks
//     that another process asked for
//
// # Attributes
//
//   - warlock.lock.name: the [warlock.WithName] name, or a Keyed's prefix;
//     otherwise omitted
//   - warlock.lock.mode: "read", "write" or "permit"
//   - warlock.lock.outcome: for waits, "acquired", "not_acquired" (the lock was
//     busy or the call gave up) or "error"
//   - warlock.lock.path: how the lock was acquired: "free" (on the first
//     request), "queued" (later), "local" (from another goroutine; never a
//     permit), "shared" (by joining other readers) or "retained"
//   - warlock.lock.end: for holds, "released" or "lost". A Lock left to expire
//     under [warlock.WithoutRenewal] counts as released.
//   - error.type: for lost leases, "taken" (the key was deleted, overwritten or
//     evicted), "unreachable" (the last renewal failed) or "expired"
//
// # Spans
//
// Each call that has to wait records a span named warlock.lock.wait, with the
// fencing token and the owner it waited for.
package warlockotel

import (
	"errors"
	"fmt"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/warlock-go/warlock"
)

// scope is the instrumentation scope name.
const scope = "github.com/warlock-go/warlock/otel"

// An Option configures [New].
type Option func(*options)

type options struct {
	meters  metric.MeterProvider
	tracers trace.TracerProvider
	keys    bool
}

// WithMeterProvider sets the provider for metrics. The default is
// [otel.GetMeterProvider].
func WithMeterProvider(p metric.MeterProvider) Option {
	return func(o *options) { o.meters = p }
}

// WithTracerProvider sets the provider for spans. The default is
// [otel.GetTracerProvider].
func WithTracerProvider(p trace.TracerProvider) Option {
	return func(o *options) { o.tracers = p }
}

// WithKeys adds the lock's key to spans, along with error messages, which
// contain the key. By default no keys are exported. Metrics never include them,
// because each key would create its own time series.
func WithKeys() Option {
	return func(o *options) { o.keys = true }
}

// New returns an Observer for [warlock.WithObserver]. It returns an error if a
// provider is nil or an instrument cannot be created.
func New(opts ...Option) (warlock.Observer, error) {
	o := options{meters: otel.GetMeterProvider(), tracers: otel.GetTracerProvider()}
	for _, opt := range opts {
		opt(&o)
	}
	switch {
	case o.meters == nil:
		return nil, errors.New("warlockotel: WithMeterProvider(nil): omit the option")
	case o.tracers == nil:
		return nil, errors.New("warlockotel: WithTracerProvider(nil): omit the option")
	}
	ins, err := newInstruments(o.meters.Meter(scope))
	if err != nil {
		return nil, fmt.Errorf("warlockotel: %w", err)
	}
	return &observer{
		instruments: ins,
		tracer:      o.tracers.Tracer(scope),
		keys:        o.keys,
	}, nil
}
