package warlocktest_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

const maxWait = 2 * time.Second

func noop(context.Context) error { return nil }

// checkTimeouts starts n calls of do, and checks that all wait for exactly maxWait and fail
// with want. The first starts late, as a goroutine may on a busy machine.
func checkTimeouts(t *testing.T, r *warlocktest.Redis, do do, n int, want error) {
	t.Helper()
	done := make(chan error, n)
	for i, late := 1, time.Second; i <= n; i, late = i+1, 0 {
		go func() {
			time.Sleep(late)
			done <- do(t.Context(), noop)
		}()
		r.WaitForWaiters(key, i)
	}
	r.Advance(maxWait - 1)
	if len(done) > 0 {
		t.Fatalf("a call has returned early: %v", <-done)
	}
	r.Advance(1)
	synctest.Wait()
	if len(done) < n {
		t.Errorf("%d of %d calls have returned", len(done), n)
	}
	for range n {
		if err := wait(t, done, "the call gives up"); !errors.Is(err, want) {
			t.Errorf("the call returned %v, want %v", err, want)
		}
	}
}

// The first call on a lock waits in Redis, and the others in the local queue.
func TestWaitForWaiters(t *testing.T) {
	inEachKind(t, func(t *testing.T, r *warlocktest.Redis, newLock newLock) {
		r.Hold(key)
		do := newLock(warlock.WithMaxWait(maxWait))
		for range 2 { // calls that gave up do not count
			checkTimeouts(t, r, do, 3, warlock.ErrNotAcquired)
		}
	})
}

// A call in the local queue counts, although Redis does not know about it.
func TestWaitForWaitersInsideAProcess(t *testing.T) {
	inEachKind(t, func(t *testing.T, r *warlocktest.Redis, newLock newLock) {
		if strings.Contains(t.Name(), "reader") {
			return // readers do not wait for each other
		}
		do := newLock(warlock.WithMaxWait(maxWait))
		err := do(t.Context(), func(context.Context) error {
			checkTimeouts(t, r, do, 2, warlock.ErrNotAcquired)
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	})
}

// A call that retries without joining the queue counts too.
func TestWaitForWaitersThatRetry(t *testing.T) {
	inEachKind(t, func(t *testing.T, r *warlocktest.Redis, newLock newLock) {
		r.Hold(key)
		checkTimeouts(t, r, newLock(warlock.WithRetry(5, maxWait/4)), 1, warlock.ErrNotAcquired)
	})
}

// So does a call that cannot reach Redis.
func TestWaitForWaitersWhileDown(t *testing.T) {
	inEachKind(t, func(t *testing.T, r *warlocktest.Redis, newLock newLock) {
		r.Down()
		do := newLock(warlock.WithMaxWait(maxWait))
		done := runAsync(func() error { return do(t.Context(), noop) })
		r.WaitForWaiters(key, 1)
		r.Advance(maxWait)
		if err := wait(t, done, "the call gives up"); !errors.Is(err, warlock.ErrUnavailable) {
			t.Error(err)
		}
	})
}

// When Advance returns, a call that timed out has left the queue and cannot get
// the lock.
func TestAdvanceWaitsForACallThatGivesUp(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		release := r.Hold(key)
		mu := warlock.NewMutex(r.Client(), key, ttl, warlock.WithClock(r.Clock()),
			warlock.WithMaxWait(maxWait), warlock.WithObserver(slowToGiveUp{}))
		done := runAsync(func() error { return mu.LockContext(t.Context()) })
		r.WaitForWaiters(key, 1)
		r.Advance(maxWait)
		release()
		synctest.Wait()
		if len(done) == 0 {
			t.Error("the call has not returned")
		}
		if err := <-done; !errors.Is(err, warlock.ErrNotAcquired) {
			t.Error(err)
		}
	})
}

type slowToGiveUp struct{}

func (slowToGiveUp) Observe(_ context.Context, e warlock.Event) {
	if e.Kind == warlock.EventNotAcquired {
		time.Sleep(100 * time.Millisecond)
	}
}

// Waiters for another key or on another server do not count, nor do those that were served.
func TestWaitForWaitersFails(t *testing.T) {
	withStart(t, func(t *testing.T, other *warlocktest.Redis) {
		test := new(fakeT)
		defer test.end()
		r := warlocktest.Start(test)
		waitFor := func(r *warlocktest.Redis, key string) (serve func()) {
			release := r.Hold(key)
			mu := warlock.NewMutex(r.Client(), key, ttl, warlock.WithClock(r.Clock()))
			done := runAsync(func() error { return mu.Do(t.Context(), noop) })
			r.WaitForWaiters(key, 1)
			return func() { release(); r.Advance(ttl); <-done }
		}
		waitFor(r, key)()
		defer waitFor(r, "another")()
		defer waitFor(other, key)()
		failure := test.failureOf(func() { r.WaitForWaiters(key, 1) })
		if !strings.Contains(failure, `WaitForWaiters("invoice:42", 1): 0 waiting after 30s`) {
			t.Errorf("the failure is %q", failure)
		}
		failure = test.failureOf(func() { r.WaitForWaiters("another", 2) })
		if !strings.Contains(failure, `WaitForWaiters("another", 2): 1 waiting`) {
			t.Errorf("the failure for too few is %q", failure)
		}
	})
}
