package warlockotel_test

import (
	"context"
	"maps"
	"testing"
	"time"

	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
	warlockotel "github.com/warlock-go/warlock/otel"
)

// Waits and holds are counted by name, mode, path, outcome and end, but never by key.
func TestWaitsAndHolds(t *testing.T) {
	for mode, opts := range map[string][]warlock.Option{
		"write": nil, "read": {warlock.WithShared()}, "permit": {warlock.WithLimit(2)},
	} {
		t.Run(mode, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				testWaitsAndHolds(t, s, mode, opts)
			})
		})
	}
}

func testWaitsAndHolds(t *testing.T, s *redistest.Server, mode string, opts []warlock.Option) {
	r := newRecorder(t, warlockotel.WithKeys())
	opts = append(opts, warlock.WithObserver(r), warlock.WithName("invoices"))
	labels := "mode=" + mode + " name=invoices"
	holder := warlock.NewMutex(s.Client(), key, ttl)
	locktest.Lock(t, holder)
	call := locktest.Begin(t, func(ctx context.Context) error {
		return warlock.Do(ctx, s.Client(), key, ttl, func(context.Context) error {
			r.want(map[string]int64{
				"held{" + labels + "}": 1,
				"wait.duration{" + labels + " outcome=acquired path=queued}": 1,
			})
			return nil
		}, opts...)
	})
	r.want(map[string]int64{"waiting{" + labels + "}": 1})
	locktest.Unlock(t, holder)
	call.Succeeds()

	// A Lock that is left to expire counts as released.
	opts = append(opts, warlock.WithoutRenewal())
	if _, err := warlock.Acquire(t.Context(), s.Client(), "another", ttl, opts...); err != nil {
		t.Fatal(err)
	}
	time.Sleep(ttl)
	r.want(map[string]int64{
		"wait.duration{" + labels + " outcome=acquired path=queued}": 1,
		"wait.duration{" + labels + " outcome=acquired path=free}":   1,
		"hold.duration{end=released " + labels + "}":                 2,
	})
}

// A lost lease is counted once, by cause, and counts as held until the unlock.
func TestLost(t *testing.T) {
	for cause, c := range map[string]struct {
		inject func(*redistest.Server)
		opts   []warlock.Option
	}{
		"taken":       {func(s *redistest.Server) { s.Do("DEL", key) }, nil},
		"expired":     {func(*redistest.Server) {}, []warlock.Option{warlock.WithoutRenewal()}},
		"unreachable": {(*redistest.Server).Kill, nil},
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			r := newRecorder(t)
			client := s.Client(locktest.NoRetries)
			m := warlock.NewMutex(client, key, ttl, append(c.opts, warlock.WithObserver(r))...)
			locktest.Lock(t, m)
			c.inject(s)
			time.Sleep(ttl)
			if n := r.values()["held{mode=write}"]; n != 1 {
				t.Errorf("%s: %d are held before the unlock", cause, n)
			}
			m.Unlock()
			got := r.values()
			if got["lost{error.type="+cause+" mode=write}"] != 1 ||
				got["hold.duration{end=lost mode=write}"] != 1 || got["held{mode=write}"] != 0 ||
				(got["renewal.failed{mode=write}"] > 0) != (cause == "unreachable") {
				t.Errorf("%s: measured\n%s", cause, lines(got))
			}
		})
	}
}

// A renewal is late if less than a sixth of the TTL was left.
func TestLateRenewals(t *testing.T) {
	r := newRecorder(t)
	const ttl = 6 * time.Second
	for _, slack := range []time.Duration{ttl * 2 / 3, ttl / 6, ttl/6 - 1, 1, 0} {
		r.Observe(t.Context(), warlock.Event{
			Kind: warlock.EventRenewed, Mode: warlock.ModeWrite, Slack: slack, TTL: ttl,
		})
	}
	r.want(map[string]int64{"renewal.slack{mode=write}": 5, "renewal.late{mode=write}": 3})
}

// An idle lock counts as retained, not held, until another process asks for it.
func TestRetained(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		m := warlock.NewMutex(s.Client(), key, ttl,
			warlock.WithRetention(time.Hour), warlock.WithObserver(r))
		for range 3 { // the first use opens the subscription, the second retains the lock
			locktest.LockOnce(t, m)
			s.WaitIdle()
		}
		if got := r.values(); got["retained{mode=write}"] != 1 {
			t.Errorf("measured\n%s", lines(got))
		}
		locktest.LockOnce(t, warlock.NewMutex(s.Client(), key, ttl))
		s.WaitIdle()
		r.want(map[string]int64{
			"wait.duration{mode=write outcome=acquired path=free}":     2,
			"wait.duration{mode=write outcome=acquired path=retained}": 1,
			"hold.duration{end=released mode=write}":                   3,
			"recalls{mode=write}":                                      1,
		})
	})
}

// Histograms are in seconds, with buckets from 100 µs to a minute.
func TestHistograms(t *testing.T) {
	r := newRecorder(t)
	r.Observe(t.Context(), warlock.Event{Kind: warlock.EventAcquired, Wait: time.Second})
	r.Observe(t.Context(), warlock.Event{Kind: warlock.EventRenewed, Slack: 2 * time.Second})
	r.Observe(t.Context(), warlock.Event{Kind: warlock.EventReleased, Held: 3 * time.Second})
	sums := make(map[string]float64)
	for _, metric := range r.metrics() {
		if data, ok := metric.Data.(metricdata.Histogram[float64]); ok {
			p := data.DataPoints[0]
			sums[short(metric.Name)] = p.Sum
			if p.Bounds[0] != 0.0001 || p.Bounds[len(p.Bounds)-1] != 60 || metric.Unit != "s" {
				t.Errorf("%s is in %s, with boundaries %v", metric.Name, metric.Unit, p.Bounds)
			}
		}
	}
	want := map[string]float64{"wait.duration": 1, "renewal.slack": 2, "hold.duration": 3}
	if !maps.Equal(sums, want) {
		t.Errorf("the sums are %v, want %v", sums, want)
	}
}

// Counters start at 0 with the first event, so Prometheus sees their first increase.
func TestCountersFromZero(t *testing.T) {
	r := newRecorder(t)
	r.Observe(t.Context(), warlock.Event{Kind: warlock.EventWaiting, Mode: warlock.ModeRead})
	want := map[string]int64{
		"waiting{mode=read}":                     1,
		"lost{error.type=expired mode=read}":     0,
		"lost{error.type=taken mode=read}":       0,
		"lost{error.type=unreachable mode=read}": 0,
		"renewal.failed{mode=read}":              0,
		"renewal.late{mode=read}":                0,
		"recalls{mode=read}":                     0,
	}
	if got := r.values(); !maps.Equal(got, want) {
		t.Errorf("measured\n%s\nwant\n%s", lines(got), lines(want))
	}
}
