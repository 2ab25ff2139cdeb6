package warlockotel_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9/logging"
	"go.opentelemetry.io/otel/attribute"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/warlock-go/warlock"
	warlockotel "github.com/warlock-go/warlock/otel"
)

const key, ttl = "invoice:42", 10 * time.Second

func TestMain(m *testing.M) {
	logging.Disable() // go-redis would log the servers that tests kill
	slog.SetDefault(slog.New(slog.DiscardHandler))
	os.Exit(m.Run())
}

// A recorder is an Observer with in-memory metric and span exporters.
type recorder struct {
	warlock.Observer
	t      *testing.T
	reader *sdkmetric.ManualReader
	spans  *tracetest.InMemoryExporter
	traces *sdktrace.TracerProvider
}

func newRecorder(t *testing.T, opts ...warlockotel.Option) *recorder {
	t.Helper()
	r := &recorder{t: t, reader: sdkmetric.NewManualReader(), spans: tracetest.NewInMemoryExporter()}
	r.traces = sdktrace.NewTracerProvider(sdktrace.WithSyncer(r.spans))
	meters := sdkmetric.NewMeterProvider(sdkmetric.WithReader(r.reader))
	opts = append(opts, warlockotel.WithMeterProvider(meters),
		warlockotel.WithTracerProvider(r.traces))
	o, err := warlockotel.New(opts...)
	if err != nil {
		t.Fatal(err)
	}
	r.Observer = o
	return r
}

// values returns the value of each series, or the count for a histogram. Keys
// omit the common prefix, as in "held{mode=write name=invoices}".
func (r *recorder) values() map[string]int64 {
	r.t.Helper()
	all := make(map[string]int64)
	for _, m := range r.metrics() {
		switch data := m.Data.(type) {
		case metricdata.Sum[int64]:
			for _, p := range data.DataPoints {
				all[seriesName(m.Name, p.Attributes)] = p.Value
			}
		case metricdata.Histogram[float64]:
			for _, p := range data.DataPoints {
				all[seriesName(m.Name, p.Attributes)] = int64(p.Count)
			}
		default:
			r.t.Errorf("%s is a %T", m.Name, m.Data)
		}
	}
	return all
}

func (r *recorder) metrics() []metricdata.Metrics {
	r.t.Helper()
	var data metricdata.ResourceMetrics
	if err := r.reader.Collect(context.Background(), &data); err != nil {
		r.t.Fatal(err)
	}
	var all []metricdata.Metrics
	for _, scope := range data.ScopeMetrics {
		all = append(all, scope.Metrics...)
	}
	return all
}

func seriesName(name string, set attribute.Set) string {
	var all []string
	for _, a := range set.ToSlice() {
		all = append(all, short(string(a.Key))+"="+a.Value.String())
	}
	return short(name) + "{" + strings.Join(all, " ") + "}"
}

func short(name string) string { return strings.TrimPrefix(name, "warlock.lock.") }

// want checks that the nonzero series are exactly those in want.
func (r *recorder) want(want map[string]int64) {
	r.t.Helper()
	got := r.values()
	maps.DeleteFunc(got, func(_ string, n int64) bool { return n == 0 })
	if !maps.Equal(got, want) {
		r.t.Errorf("measured\n%s\nwant\n%s", lines(got), lines(want))
	}
}

func lines(values map[string]int64) string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(values)) {
		all = append(all, fmt.Sprintf("\t%s %d", name, values[name]))
	}
	return strings.Join(all, "\n")
}
