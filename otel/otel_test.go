package warlockotel_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/metric/noop"

	"github.com/warlock-go/warlock"
	warlockotel "github.com/warlock-go/warlock/otel"
)

// Without options, an Observer uses the global providers.
func TestNew(t *testing.T) {
	o, err := warlockotel.New()
	if err != nil {
		t.Fatal(err)
	}
	o.Observe(t.Context(), warlock.Event{Kind: warlock.EventAcquired, Waited: true})
}

// New fails if a provider is nil or cannot create an instrument.
func TestNewFails(t *testing.T) {
	for want, opt := range map[string]warlockotel.Option{
		"warlockotel: WithMeterProvider(nil)":         warlockotel.WithMeterProvider(nil),
		"warlockotel: WithTracerProvider(nil)":        warlockotel.WithTracerProvider(nil),
		"warlockotel: no counters today\nno counters": warlockotel.WithMeterProvider(failingProvider{}),
	} {
		_, err := warlockotel.New(opt)
		if err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("the error is %v, want %s", err, want)
		}
	}
}

// A failingProvider cannot create counters.
type failingProvider struct{ noop.MeterProvider }

func (failingProvider) Meter(string, ...metric.MeterOption) metric.Meter { return failingMeter{} }

type failingMeter struct{ noop.Meter }

func (failingMeter) Int64Counter(
	string, ...metric.Int64CounterOption,
) (metric.Int64Counter, error) {
	return nil, errors.New("no counters today")
}

// Names beyond the cache limit are still measured, as are events with an unknown path.
func TestManyNames(t *testing.T) {
	r := newRecorder(t)
	const names = 600
	for i := range names {
		for range 2 {
			r.Observe(t.Context(), warlock.Event{
				Kind: warlock.EventAcquired, Name: fmt.Sprint(i), Mode: warlock.ModeRead, Path: 99,
			})
		}
	}
	got := r.values()
	for i := range names {
		held := fmt.Sprintf("held{mode=read name=%d}", i)
		wait := fmt.Sprintf("wait.duration{mode=read name=%d outcome=acquired}", i)
		if got[held] != 2 || got[wait] != 2 {
			t.Fatalf("name %d: %d are held, %d waits", i, got[held], got[wait])
		}
	}
}

// hold sends o the events of one uncontended acquisition and release.
func hold(ctx context.Context, o warlock.Observer) {
	e := warlock.Event{
		Kind: warlock.EventAcquired, Name: "invoices", Key: key, Mode: warlock.ModeWrite,
		Path: warlock.PathFree, Wait: 300 * time.Microsecond, Fence: 7,
	}
	o.Observe(ctx, e)
	e.Kind, e.Held = warlock.EventReleased, time.Millisecond
	o.Observe(ctx, e)
}

// Observing an uncontended acquisition and release does not allocate.
func TestNoAllocations(t *testing.T) {
	r := newRecorder(t)
	ctx := t.Context()
	if n := testing.AllocsPerRun(1000, func() { hold(ctx, r.Observer) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
