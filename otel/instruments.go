package warlockotel

import (
	"errors"

	"go.opentelemetry.io/otel/metric"
)

// bounds are the histogram bucket boundaries, in seconds.
var bounds = []float64{
	0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05,
	0.1, 0.25, 0.5, 1, 2.5, 5, 10, 20, 30, 60,
}

type instruments struct {
	waits, holds, slack     metric.Float64Histogram
	held, waiting, retained metric.Int64UpDownCounter
	lost, failed            metric.Int64Counter
	late, recalls           metric.Int64Counter
}

// newInstruments creates all instruments and joins their errors.
func newInstruments(m metric.Meter) (instruments, error) {
	f := &factory{meter: m}
	ins := instruments{
		waits: f.seconds("warlock.lock.wait.duration",
			"Time until a call acquired the lock or gave up."),
		holds: f.seconds("warlock.lock.hold.duration",
			"Time from acquisition to unlock."),
		slack: f.seconds("warlock.lock.renewal.slack",
			"Time left on a lease when the reply to its renewal arrived."),
		held: f.gauge("warlock.lock.held", "{lock}",
			"Locks held, counting each reader. A lost lock counts until it is unlocked."),
		waiting: f.gauge("warlock.lock.waiting", "{call}",
			"Calls waiting for a lock."),
		retained: f.gauge("warlock.lock.retained", "{lock}",
			"Idle locks retained by the process."),
		lost: f.counter("warlock.lock.lost", "{lease}",
			"Leases lost while the lock was held."),
		failed: f.counter("warlock.lock.renewal.failed", "{renewal}",
			"Renewals that failed and were retried."),
		late: f.counter("warlock.lock.renewal.late", "{renewal}",
			"Renewals confirmed with less than a sixth of the TTL left."),
		recalls: f.counter("warlock.lock.recalls", "{lock}",
			"Held or retained locks that another process recalled."),
	}
	return ins, errors.Join(f.errs...)
}

// A factory creates instruments and collects the errors.
type factory struct {
	meter metric.Meter
	errs  []error
}

func (f *factory) seconds(name, description string) metric.Float64Histogram {
	h, err := f.meter.Float64Histogram(name, metric.WithDescription(description),
		metric.WithUnit("s"), metric.WithExplicitBucketBoundaries(bounds...))
	f.collect(err)
	return h
}

func (f *factory) gauge(name, unit, description string) metric.Int64UpDownCounter {
	c, err := f.meter.Int64UpDownCounter(name,
		metric.WithDescription(description), metric.WithUnit(unit))
	f.collect(err)
	return c
}

func (f *factory) counter(name, unit, description string) metric.Int64Counter {
	c, err := f.meter.Int64Counter(name,
		metric.WithDescription(description), metric.WithUnit(unit))
	f.collect(err)
	return c
}

func (f *factory) collect(err error) {
	if err != nil {
		f.errs = append(f.errs, err)
	}
}
