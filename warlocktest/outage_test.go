package warlocktest_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// A client that has never been served must not suspect TLS.
func TestOutageErrorNamesOnlyTheOutage(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		r.Down()
		_, err := warlock.TryAcquire(t.Context(), r.Client(), key, ttl)
		if !errors.Is(err, warlock.ErrUnavailable) || strings.Contains(err.Error(), "TLS") ||
			!strings.Contains(err.Error(), "call Up") {
			t.Errorf("got %v", err)
		}
	})
}

// No line waits for a summary, which would come after the test has ended.
func TestEachLostLeaseIsLoggedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) })
		r := warlocktest.Start(t)
		log := new(strings.Builder)
		logger := slog.New(slog.NewTextHandler(log, nil))
		k := warlock.NewKeyed(r.Client(), "lock:", ttl, warlock.WithoutRenewal(),
			warlock.WithClock(r.Clock()), warlock.WithLogger(logger))
		for _, id := range []string{"a", "b", "c"} {
			k.Lock(id)
			defer k.Unlock(id)
		}
		r.Advance(ttl)
		synctest.Wait()
		if n := strings.Count(log.String(), "lease lost while"); n != 3 {
			t.Errorf("got %d lines for 3 lost leases:\n%s", n, log)
		}
	})
}

// Under Start, an unlock waits in real time. A bubble stands in for that here.
func TestUnlockInAnOutageTakesASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) })
		r := warlocktest.Start(t)
		quiet := warlock.WithLogger(slog.New(slog.DiscardHandler))
		for _, clock := range []warlock.Option{warlock.WithClock(r.Clock()), quiet} {
			m := warlock.NewMutex(r.Client(), key+time.Now().String(), time.Hour, clock, quiet)
			r.Up()
			m.Lock()
			r.Down()
			start := time.Now()
			err := m.UnlockContext(t.Context())
			if took := time.Since(start); !errors.Is(err, warlock.ErrUnavailable) || took != time.Second {
				t.Errorf("UnlockContext returned %v after %v", err, took)
			}
		}
	})
}

// A frozen server makes a try wait for its whole limit. Afterwards it runs the late request,
// whose lock is released.
func TestFreezeMakesATryWait(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		const limit, cleanup = 250 * time.Millisecond, 100 * time.Millisecond
		m := warlock.NewMutex(r.Client(), key, ttl)
		if err := m.Do(t.Context(), context.Cause); err != nil { // connects
			t.Fatal(err)
		}
		r.Freeze()
		start := time.Now()
		_, err := m.WithMaxWait(limit).TryLockContext(t.Context())
		if took := time.Since(start); !errors.Is(err, warlock.ErrUnavailable) || took != limit+cleanup {
			t.Errorf("TryLockContext returned %v after %v", err, took)
		}
		r.Up()
		r.Advance(0)
		r.Hold(key)
	})
}

// Requests are answered after a freeze, and fail if an outage follows it.
func TestFreezeEnds(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		client := r.Client()
		for want, end := range map[bool]func(){true: r.Up, false: r.Down} {
			r.Freeze()
			done := make(chan error, 1)
			go func() { done <- client.Ping(t.Context()).Err() }()
			if r.Advance(time.Second); len(done) > 0 {
				t.Fatalf("a frozen server has answered: %v", <-done)
			}
			end()
			if r.Advance(time.Second); len(done) == 0 || (<-done == nil) != want {
				t.Errorf("the request did not end, or its success is not %v", want)
			}
		}
	})
}

// On the fake clock, a lease expires during a freeze.
func TestFreezeEndsALease(t *testing.T) {
	r := warlocktest.Start(t)
	m := warlock.NewMutex(r.Client(), key, ttl, warlock.WithClock(r.Clock()),
		warlock.WithLogger(slog.New(slog.DiscardHandler)))
	err := m.Do(t.Context(), func(ctx context.Context) error {
		r.Freeze()
		defer r.Up()
		r.Advance(ttl)
		<-ctx.Done()
		return nil
	})
	if !errors.Is(err, warlock.ErrLeaseLost) {
		t.Errorf("got %v, want ErrLeaseLost", err)
	}
}
