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
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
	warlockotel "github.com/warlock-go/warlock/otel"
)

const (
	key  = "invoice:42"
	long = 10 * time.Minute // longer than any test
)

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

// checkBalanced checks that all gauges are 0 and every acquisition recorded a hold.
func (r *recorder) checkBalanced() {
	r.t.Helper()
	var acquired, ended int64
	for name, n := range r.values() {
		kind, attributes, _ := strings.Cut(name, "{")
		switch {
		case slices.Contains([]string{"held", "waiting", "retained"}, kind) && n != 0:
			r.t.Errorf("%s is %d at the end", name, n)
		case kind == "wait.duration" && strings.Contains(attributes, "outcome=acquired"):
			acquired += n
		case kind == "hold.duration":
			ended += n
		}
	}
	if acquired != ended || acquired == 0 {
		r.t.Errorf("%d acquisitions, %d holds", acquired, ended)
	}
}

// eventually checks that a series equals n once all other goroutines are blocked.
func (r *recorder) eventually(series string, n int64) {
	r.t.Helper()
	reached := func() bool { return r.values()[series] == n }
	redistest.Eventually(r.t, reached, "%s is %d", series, n)
}

type locker interface {
	LockContext(ctx context.Context) error
	UnlockContext(ctx context.Context) error
}

// A readLocker is the read side of an RWMutex.
type readLocker struct{ *warlock.RWMutex }

func (r readLocker) LockContext(ctx context.Context) error   { return r.RLockContext(ctx) }
func (r readLocker) UnlockContext(ctx context.Context) error { return r.RUnlockContext(ctx) }

// lockerFor returns the read or write side of rw.
func lockerFor(rw *warlock.RWMutex, mode string) locker {
	if mode == "read" {
		return readLocker{rw}
	}
	return rw
}

func lock(t *testing.T, l locker) {
	t.Helper()
	if err := l.LockContext(testContext(t)); err != nil {
		t.Fatal(err)
	}
}

func unlock(t *testing.T, l locker) {
	t.Helper()
	if err := l.UnlockContext(testContext(t)); err != nil {
		t.Fatal(err)
	}
}

// testContext returns a context that times out if the test hangs.
func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), redistest.HangTimeout)
	t.Cleanup(cancel)
	return ctx
}

// lockAsync locks l in a new goroutine and sends the result.
func lockAsync(ctx context.Context, l locker) <-chan error {
	done := make(chan error, 1)
	go func() { done <- l.LockContext(ctx) }()
	return done
}

// lockResult waits for the result of lockAsync.
func lockResult(t *testing.T, done <-chan error) error {
	t.Helper()
	return locktest.WaitWithin(t, 0, done, "LockContext returns")
}
