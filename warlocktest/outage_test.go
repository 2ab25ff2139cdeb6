package warlocktest_test

import (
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
