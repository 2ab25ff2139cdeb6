package warlockotel_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
	warlockotel "github.com/warlock-go/warlock/otel"
)

// eachMode runs test once per Acquire mode, with options that attach the recorder.
func eachMode(
	t *testing.T, test func(*testing.T, *redistest.Server, *recorder, string, []warlock.Option),
) {
	for mode, opts := range map[string][]warlock.Option{
		"write": nil, "read": {warlock.WithShared()}, "permit": {warlock.WithLimit(2)},
	} {
		t.Run(mode, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				r := newRecorder(t, warlockotel.WithKeys())
				test(t, s, r, mode, append(opts, warlock.WithObserver(r)))
			})
		})
	}
}

func acquire(t *testing.T, client *redis.Client, key string, o ...warlock.Option) *warlock.Lock {
	t.Helper()
	l, err := warlock.Acquire(t.Context(), client, key, long, o...)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestAcquire(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, r *recorder, mode string, o []warlock.Option) {
		client, opts := s.Client(), append(o, warlock.WithName("invoices"))
		holder := acquire(t, s.Client(), key, warlock.WithOwner("api-7"))
		_, err := warlock.TryAcquire(t.Context(), client, key, long, opts...)
		if !errors.Is(err, warlock.ErrNotAcquired) {
			t.Fatalf("TryAcquire: %v", err)
		}
		labels := "mode=" + mode + " name=invoices"
		time.AfterFunc(time.Second, func() {
			if n := r.values()["waiting{"+labels+"}"]; n != 1 {
				t.Errorf("%d calls are waiting, want 1", n)
			}
			_ = holder.Release(t.Context())
		})
		ctx, parent := r.traces.Tracer("test").Start(t.Context(), "request")
		l, err := warlock.Acquire(ctx, client, key, long, opts...)
		if err != nil {
			t.Fatal(err)
		}
		span := r.onlySpan(map[string]string{
			"name": "invoices", "mode": mode, "outcome": "acquired", "path": "queued",
			"fence": fmt.Sprint(l.Fence()), "owner": "api-7", "key": key,
		})
		took := span.EndTime.Sub(span.StartTime)
		if span.Parent.SpanID() != parent.SpanContext().SpanID() || took != time.Second {
			t.Errorf("the span has the parent %v and took %v", span.Parent, took)
		}
		for range 2 { // the second call is not counted
			_ = l.Release(ctx)
		}
		r.want(map[string]int64{
			"wait.duration{" + labels + " outcome=not_acquired}":         1,
			"wait.duration{" + labels + " outcome=acquired path=queued}": 1,
			"hold.duration{end=released " + labels + "}":                 1,
		})
	})
}

// Locks on different keys share their series, even with WithKeys, so the
// observer's memory does not grow with the number of keys. Expiry without
// renewal counts as a release.
func TestAcquireAndLetExpire(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, r *recorder, mode string, o []warlock.Option) {
		const n = 20
		client, opts := s.Client(), append(o, warlock.WithoutRenewal())
		first := acquire(t, client, key, opts...)
		series := len(r.values())
		for i := range n - 1 {
			acquire(t, client, fmt.Sprint("job:", i), opts...)
		}
		if got := len(r.values()); got != series {
			t.Errorf("%d series for %d keys, and %d for one", got, n, series)
		}
		waits := "wait.duration{mode=" + mode + " outcome=acquired path=free}"
		r.want(map[string]int64{waits: n, "held{mode=" + mode + "}": n})

		time.Sleep(long)
		s.WaitIdle()
		expired := map[string]int64{waits: n, "hold.duration{end=released mode=" + mode + "}": n}
		r.want(expired)
		if err := first.Release(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Release after the expiry: %v", err)
		}
		r.want(expired)
	})
}

// A renewing Lock whose key is overwritten counts as lost.
func TestAcquireAndLose(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, r *recorder, mode string, o []warlock.Option) {
		l := acquire(t, s.Client(), key, o...)
		s.Do("SET", key, "another holder")
		<-l.Context().Done()
		if err := l.Release(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Release: %v", err)
		}
		s.WaitIdle()
		r.want(map[string]int64{
			"wait.duration{mode=" + mode + " outcome=acquired path=free}": 1,
			"lost{error.type=taken mode=" + mode + "}":                    1,
			"hold.duration{end=lost mode=" + mode + "}":                   1,
		})
	})
}
