package warlockotel_test

import (
	"context"
	"errors"
	"maps"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Waits and holds are counted by mode, path, outcome and end.
func TestWaitsAndHolds(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		rw := warlock.NewRWMutex(s.Client(), key, long,
			warlock.WithName("invoices"), warlock.WithObserver(r))
		lock(t, rw)
		r.want(map[string]int64{
			"held{mode=write name=invoices}":                                     1,
			"wait.duration{mode=write name=invoices outcome=acquired path=free}": 1,
		})
		unlock(t, rw)
		lock(t, readLocker{rw})
		lock(t, readLocker{rw})
		if rw.TryLock() {
			t.Fatal("TryLock succeeded while readers hold the lock")
		}
		r.want(map[string]int64{
			"held{mode=read name=invoices}":                                       2,
			"wait.duration{mode=write name=invoices outcome=acquired path=free}":  1,
			"wait.duration{mode=write name=invoices outcome=not_acquired}":        1,
			"wait.duration{mode=read name=invoices outcome=acquired path=free}":   1,
			"wait.duration{mode=read name=invoices outcome=acquired path=shared}": 1,
			"hold.duration{end=released mode=write name=invoices}":                1,
		})
		unlock(t, readLocker{rw})
		unlock(t, readLocker{rw})
		r.checkBalanced()
	})
}

// Each semaphore permit counts as a hold with mode=permit.
func TestPermits(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		sem := warlock.NewSemaphore(s.Client(), key, 2, long, warlock.WithObserver(r))
		for n := range 3 {
			if free := sem.TryAcquire(); free != (n < 2) {
				t.Fatalf("permit %d is free: %v", n+1, free)
			}
		}
		sem.Release()
		r.want(map[string]int64{
			"held{mode=permit}": 1,
			"wait.duration{mode=permit outcome=acquired path=free}": 2,
			"wait.duration{mode=permit outcome=not_acquired}":       1,
			"hold.duration{end=released mode=permit}":               1,
		})
		sem.Release()
		r.checkBalanced()
	})
}

// A call counts as waiting from its first refusal until it acquires or gives up.
func TestWaiting(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		holder := warlock.NewMutex(s.Client(), key, long)
		m := warlock.NewMutex(s.Client(), key, long, warlock.WithObserver(r))
		lock(t, holder)
		ctx, cancel := context.WithCancel(t.Context())
		canceled := lockAsync(ctx, m)
		r.eventually("waiting{mode=write}", 1)
		cancel()
		if err := lockResult(t, canceled); !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
		r.want(map[string]int64{"wait.duration{mode=write outcome=not_acquired}": 1})
		done := lockAsync(testContext(t), m)
		r.eventually("waiting{mode=write}", 1)
		unlock(t, holder)
		if err := lockResult(t, done); err != nil {
			t.Fatal(err)
		}
		unlock(t, m)
		r.want(map[string]int64{
			"wait.duration{mode=write outcome=not_acquired}":         1,
			"wait.duration{mode=write outcome=acquired path=queued}": 1,
			"hold.duration{end=released mode=write}":                 1,
		})
		r.checkBalanced()
	})
}

// The waiting gauge also tracks goroutines in the local queue, and ignores a
// TryLock, which does not wait.
func TestWaitingInLocalQueue(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		m := warlock.NewMutex(s.Client(), key, long, warlock.WithObserver(r))
		lock(t, m)
		var all []<-chan error
		for range 5 {
			all = append(all, lockAsync(testContext(t), m))
		}
		r.eventually("waiting{mode=write}", 5)
		if m.TryLock() {
			t.Fatal("TryLock succeeded on a held lock")
		}
		unlock(t, m)
		for range all {
			r.eventually("held{mode=write}", 1)
			unlock(t, m)
		}
		for _, done := range all {
			if err := lockResult(t, done); err != nil {
				t.Error(err)
			}
		}
		r.checkBalanced()
	})
}

// Each lock that LockAll acquires or rolls back is counted.
func TestLockAll(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		k := warlock.NewKeyed(s.Client(), "invoice:", long, warlock.WithObserver(r))
		ids := []string{"1", "2", "3"}
		unlockAll, err := k.LockAll(testContext(t), ids...)
		if err != nil {
			t.Fatal(err)
		}
		r.eventually("held{mode=write name=invoice:}", 3)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		if _, err := k.LockAll(ctx, ids...); err == nil {
			t.Fatal("LockAll succeeded on held locks")
		}
		unlockAll()
		r.checkBalanced()
	})
}

// A call that cannot tell whether the lock is free has outcome=error.
func TestWaitThatFails(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		client := s.Client(func(o *redis.Options) { o.MaxRetries = -1 })
		m := warlock.NewMutex(client, key, long, warlock.WithObserver(r), warlock.WithRetry(1, 0))
		s.Kill()
		if _, err := m.TryLockContext(testContext(t)); !errors.Is(err, warlock.ErrUnavailable) {
			t.Fatal(err)
		}
		if err := m.LockContext(testContext(t)); !errors.Is(err, warlock.ErrUnavailable) {
			t.Fatal(err)
		}
		if err := client.Close(); err != nil {
			t.Fatal(err)
		}
		if err := m.LockContext(testContext(t)); err == nil || errors.Is(err, warlock.ErrUnavailable) {
			t.Fatal(err)
		}
		r.want(map[string]int64{"wait.duration{mode=write outcome=error}": 3})
	})
}

// A loss is a way to lose a lease, with the expected error.type.
type loss struct {
	cause  string
	inject func(s *redistest.Server) // called after the first renewal, unless nil
	opts   []warlock.Option
}

const lossTTL = 2 * time.Second

// A lost lease is counted once, by cause, and counts as held until the unlock.
func TestLost(t *testing.T) {
	for name, how := range map[string]loss{
		"deleted":         {"taken", func(s *redistest.Server) { s.Do("DEL", key) }, nil},
		"without renewal": {"expired", nil, []warlock.Option{warlock.WithoutRenewal()}},
		"max hold":        {"expired", nil, []warlock.Option{warlock.WithMaxHold(lossTTL / 2)}},
		"no server":       {"unreachable", (*redistest.Server).Kill, nil},
	} {
		for _, mode := range []string{"read", "write"} {
			t.Run(name+" "+mode, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { how.run(t, s, mode) })
			})
		}
	}
}

// run locks, loses the lease, and unlocks.
func (how loss) run(t *testing.T, s *redistest.Server, mode string) {
	r := newRecorder(t)
	client := s.Client(func(o *redis.Options) {
		o.MaxRetries, o.DialerRetries, o.ReadTimeout = -1, 1, lossTTL/4
	})
	rw := warlock.NewRWMutex(client, key, lossTTL, append(how.opts, warlock.WithObserver(r))...)
	l := lockerFor(rw, mode)
	lock(t, l)
	if how.inject != nil {
		time.Sleep(lossTTL / 3)
		r.eventually("renewal.slack{mode="+mode+"}", 1)
		how.inject(s)
	}
	time.Sleep(lossTTL/2 + lossTTL) // the maximum hold plus the last lease
	lost := "lost{error.type=" + how.cause + " mode=" + mode + "}"
	r.eventually(lost, 1)
	if n := r.values()["held{mode="+mode+"}"]; n != 1 {
		t.Errorf("%d are held before the unlock", n)
	}
	if err := l.UnlockContext(testContext(t)); !errors.Is(err, warlock.ErrLeaseLost) {
		t.Error(err)
	}
	got := r.values()
	if got[lost] != 1 || got["hold.duration{end=lost mode="+mode+"}"] != 1 {
		t.Errorf("measured\n%s", lines(got))
	}
	if failed := got["renewal.failed{mode="+mode+"}"] > 0; failed != (how.cause == "unreachable") {
		t.Errorf("renewals failed: %t", failed)
	}
	r.checkBalanced()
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

// Only the renewal whose reply arrives in the last sixth of the TTL is late.
func TestLateRenewalReply(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 6 * time.Second
		r, client := newRecorder(t), s.Client()
		m := warlock.NewMutex(client, key, ttl, warlock.WithObserver(r))
		lock(t, m)
		ends := time.Now().Add(ttl)
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) {
			time.Sleep(time.Until(ends.Add(-ttl / 10))) // after 4 attempts
		}))
		late := func() int64 { return r.values()["renewal.late{mode=write}"] }
		time.Sleep(ttl)
		synctest.Wait()
		if n := late(); n != 1 {
			t.Errorf("%d renewals were late, want 1", n)
		}
		time.Sleep(2 * ttl) // from now on, replies are immediate
		synctest.Wait()
		if n := late(); n != 1 {
			t.Errorf("%d renewals were late in the end, want 1", n)
		}
		unlock(t, m)
		r.checkBalanced()
	})
}

// A loss is counted even if the unlock is the first to detect it.
func TestLossDetectedByUnlock(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		m := warlock.NewMutex(s.Client(), key, long, warlock.WithObserver(r))
		lock(t, m)
		s.Do("DEL", key)
		if err := m.UnlockContext(testContext(t)); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Fatal(err)
		}
		r.want(map[string]int64{
			"wait.duration{mode=write outcome=acquired path=free}": 1,
			"hold.duration{end=lost mode=write}":                   1,
			"lost{error.type=taken mode=write}":                    1,
		})
		r.checkBalanced()
	})
}

// An idle lock counts as retained, not held, until it is released.
func TestRetained(t *testing.T) {
	for _, mode := range []string{"read", "write"} {
		t.Run(mode, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				r := newRecorder(t)
				used := "wait.duration{mode=" + mode + " outcome=acquired path=retained}"
				rw := warlock.NewRWMutex(s.Client(), key, long,
					warlock.WithRetention(time.Hour), warlock.WithObserver(r))
				l := lockerFor(rw, mode)
				for range 3 { // the first use opens the subscription, the second retains the lock
					lock(t, l)
					unlock(t, l)
					s.WaitIdle()
				}
				r.eventually(used, 1)
				lock(t, l)
				if n := r.values()["retained{mode="+mode+"}"]; n != 0 {
					t.Errorf("%d are retained while it is held", n)
				}
				unlock(t, l)
				if n := r.values()["retained{mode="+mode+"}"]; n != 1 {
					t.Errorf("%d are retained", n)
				}
				lock(t, warlock.NewMutex(s.Client(), key, long))
				r.eventually("recalls{mode="+mode+"}", 1)
				redistest.Eventually(t, func() bool {
					return r.values()["retained{mode="+mode+"}"] == 0
				}, "the lock is released")
				r.checkBalanced()
			})
		})
	}
}

// Histograms are in seconds, with buckets from 100 µs to a minute.
func TestHistograms(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		m := warlock.NewMutex(s.Client(), key, lossTTL, warlock.WithObserver(r))
		lock(t, m)
		time.Sleep(lossTTL / 2)
		unlock(t, m)
		sums := map[string][2]float64{ // minimum and maximum
			"wait.duration": {0, 0}, "hold.duration": {1, 1}, "renewal.slack": {1.3, 1.5},
		}
		found := 0
		for _, metric := range r.metrics() {
			data, ok := metric.Data.(metricdata.Histogram[float64])
			if !ok {
				continue
			}
			found++
			p := data.DataPoints[0]
			if p.Bounds[0] != 0.0001 || p.Bounds[len(p.Bounds)-1] != 60 || metric.Unit != "s" {
				t.Errorf("%s is in %s, with boundaries %v", metric.Name, metric.Unit, p.Bounds)
			}
			if want := sums[short(metric.Name)]; p.Count != 1 || p.Sum < want[0] || p.Sum > want[1] {
				t.Errorf("%s has the sum %v of %d", metric.Name, p.Sum, p.Count)
			}
		}
		if found != 3 {
			t.Errorf("%d histograms have values", found)
		}
	})
}

// A call that ends with a client hook's panic no longer counts as waiting.
func TestWaitThatPanics(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := newRecorder(t)
		lock(t, warlock.NewMutex(s.Client(), key, long))
		client, broken := s.Client(), new(atomic.Bool)
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) {
			if broken.Load() {
				panic("the hook is broken")
			}
		}))
		m := warlock.NewMutex(client, key, long,
			warlock.WithObserver(r), warlock.WithRetry(1<<30, time.Millisecond))
		done := make(chan any)
		go func() {
			defer func() { done <- recover() }()
			_ = m.LockContext(t.Context())
		}()
		r.eventually("waiting{mode=write}", 1)
		broken.Store(true)
		select {
		case <-testContext(t).Done():
			t.Fatal("LockContext is still waiting")
		case value := <-done:
			if value == nil {
				t.Error("no panic")
			}
		}
		r.want(map[string]int64{"wait.duration{mode=write outcome=error}": 1})
	})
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
