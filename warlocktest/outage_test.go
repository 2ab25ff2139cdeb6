package warlocktest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// During an outage, new and in-flight calls fail and the data is kept. After it,
// calls succeed immediately, however many failed before.
func TestDownAndUp(t *testing.T) {
	warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) {
		ctx, client := t.Context(), r.Client()
		wantErr(t, client.Set(ctx, "a", "1", 0).Err(), nil)
		popped := make(chan error, 1)
		go func() { popped <- client.BLPop(ctx, 0, "list").Err() }()
		r.Advance(0)
		r.Down()
		r.Down()
		if <-popped == nil {
			t.Error("the call in flight has succeeded")
		}
		concurrently(500, func() {
			if err := client.Get(ctx, "a").Err(); !strings.Contains(fmt.Sprint(err), "call Up") {
				t.Errorf("a call returned %v", err)
			}
		})
		r.Up()
		r.Up()
		concurrently(100, func() { wantErr(t, client.Get(ctx, "a").Err(), nil) })
	})
}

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

// A holder and a waiter both survive a short outage.
func TestShortOutage(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		mu := warlock.NewMutex(r.Client(), key, ttl, o...)
		mu.Lock()
		r.Down()
		done := start(t, warlock.NewMutex(r.Client(), key, ttl, o...).Do)
		r.WaitForWaiters(key, 1)
		r.Advance(ttl / 2)
		r.Up()
		r.Advance(ttl)
		wantErr(t, mu.UnlockContext(t.Context()), nil)
		r.Advance(4 * time.Second) // in case the notification was missed
		wantResult(t, done, nil)
	})
}

// Under Start, an unlock waits in real time. A bubble stands in for that here.
func TestUnlockInAnOutageTakesASecond(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		mu := warlock.NewMutex(r.Client(), key, time.Hour)
		mu.Lock()
		unlocks := map[string]func(){
			"a lock on the real clock": mu.Unlock,
			"Hold":                     r.Hold("a"),
			"HoldPermits":              r.HoldPermits("b", 3, 3),
		}
		r.Hold("c") // must not make the cleanup hang
		r.Down()
		for name, unlock := range unlocks {
			began := time.Now()
			unlock()
			if took := time.Since(began); took > time.Second {
				t.Errorf("the unlock of %s took %v", name, took)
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
