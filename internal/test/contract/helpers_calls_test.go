package contract_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The library's timeouts and delays, for tests that check how long a call takes.
const (
	unlockTimeout  = time.Second            // for Unlock, or UnlockContext once ctx ends
	cleanupTimeout = 100 * time.Millisecond // for a failed call to leave the queue
	// for a canceled call, if the reply to its first request is late
	maxCleanupTimeout = 500 * time.Millisecond
	// delay before a release is repeated for a request that may run late
	repeatReleaseDelay = cleanup.LateRequestWindow
	minPoll            = 4 * time.Millisecond // a waiter's first backoff is at most this
	maxPoll            = backoff.Max          // longest backoff after a failed request
)

// batchDelay is how long a Keyed, Semaphore or quorum delays a renewal to batch it.
const batchDelay = 10 * time.Millisecond

const farTrip = 40 * time.Millisecond

type contextCall = func(context.Context) error

func noWork(context.Context) error { return nil }

func goCall(ctx context.Context, f func(context.Context) error) <-chan error {
	return locktest.Go(func() error { return f(ctx) })
}

// returnsAfter calls f, which must take exactly d.
func returnsAfter(
	ctx context.Context, t *testing.T, d time.Duration, f func(context.Context) error,
) error {
	t.Helper()
	return locktest.WaitExactly(t, d, goCall(ctx, f), "the call returns")
}

// succeedsBy fails the test unless done yields nil within limit.
func succeedsBy(t *testing.T, limit time.Duration, done <-chan error) {
	t.Helper()
	if err := locktest.WaitWithin(t, limit, done, "the call returns"); err != nil {
		t.Fatal(err)
	}
}

// succeedsAtOnce fails the test unless done yields nil without virtual time passing.
func succeedsAtOnce(t *testing.T, s *redistest.Server, done <-chan error, what string) {
	t.Helper()
	s.WaitIdle()
	select {
	case err := <-done:
		if err != nil {
			t.Errorf("%s: %v", what, err)
		}
	default:
		t.Errorf("did not happen at once: %s", what)
		_ = locktest.Wait(t, done, what)
	}
}

func callWithin(d time.Duration, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return f(ctx)
}

func deadlineIn(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// canceledIn returns a context without a deadline that is canceled d from now.
func canceledIn(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(d, cancel)
	return ctx
}

// tryLockErr wraps a TryLockContext to return only its error, which is nil if busy.
func tryLockErr(try func(context.Context) (bool, error)) func(context.Context) error {
	return func(ctx context.Context) error { _, err := try(ctx); return err }
}

// lockAllCall returns a call that locks ids and never unlocks them.
func lockAllCall(k *warlock.Keyed, ids ...string) func(context.Context) error {
	return func(ctx context.Context) error { _, err := k.LockAll(ctx, ids...); return err }
}

// mustMatch ends the test unless err matches all targets.
func mustMatch(t *testing.T, err error, targets ...error) {
	t.Helper()
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Fatalf("got %v, want %v", err, target)
		}
	}
}

// mustNotMatch ends the test if err is nil or matches one of targets.
func mustNotMatch(t *testing.T, err error, targets ...error) {
	t.Helper()
	if err == nil {
		t.Fatal("got no error")
	}
	for _, target := range targets {
		if errors.Is(err, target) {
			t.Fatalf("got %v, which must not match %v", err, target)
		}
	}
}

// wantOnly fails the test unless want are the only reasons that err gives for a failed wait.
func wantOnly(t *testing.T, err error, want ...error) {
	t.Helper()
	for _, reason := range []error{
		warlock.ErrNotAcquired, warlock.ErrUnavailable, context.Canceled, context.DeadlineExceeded,
	} {
		if errors.Is(err, reason) != slices.Contains(want, reason) {
			t.Fatalf("got %v, want %q alone", err, want)
		}
	}
}

// wantTry checks the results of TryLockContext and TryLock, and leaves f unlocked.
func wantTry(t *testing.T, f locktest.Locker, want bool) {
	t.Helper()
	got, err := f.TryLockContext(t.Context())
	if got != want || err != nil {
		t.Errorf("TryLockContext: %v, %v, want %v, nil", got, err, want)
	}
	if got {
		locktest.MustUnlock(t, f)
	}
	if f.TryLock == nil {
		return
	}
	if got = f.TryLock(); got != want {
		t.Errorf("TryLock: %v, want %v", got, want)
	}
	if got {
		f.Unlock()
	}
}

// wantHigherToken returns the fencing token of l, which must be above last.
func wantHigherToken(t *testing.T, l *warlock.Lease, last int64) int64 {
	t.Helper()
	if l.Fence() <= last {
		t.Errorf("got token %d after %d", l.Fence(), last)
	}
	return l.Fence()
}

func keyIsGone(s *redistest.Server) func() bool {
	return func() bool { return s.Get(locktest.Key) == "" }
}

// waitSubscribed checks that n waiters are queued and subscribed.
func waitSubscribed(t *testing.T, s *redistest.Server, n int) {
	t.Helper()
	redistest.Eventually(t, func() bool { return locktest.SubscribedWaiters(s) == n },
		"%d waiters are subscribed", n)
}

type traceKey struct{}

// withoutContext adapts a call that has neither a context nor an error, such as Lock.
func withoutContext(call func()) contextCall {
	return func(context.Context) error {
		call()
		return nil
	}
}

// wantBusy fails the test unless err names a holder of locktest.Key, and does not blame Redis.
func wantBusy(t *testing.T, err error) {
	t.Helper()
	busy, ok := errors.AsType[*warlock.BusyError](err)
	if !ok || busy.Key != locktest.Key || errors.Is(err, warlock.ErrUnavailable) {
		t.Errorf("got %v, want the error of a busy lock", err)
	}
}
