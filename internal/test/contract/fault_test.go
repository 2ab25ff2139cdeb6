package contract_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The times of the library by which the tests of faults check a call.
const (
	unlockTimeout  = time.Second            // of Unlock, and of UnlockContext after its context
	inlineTimeout  = 500 * time.Millisecond // until a caller that sends notices a cancellation
	cleanupTimeout = 100 * time.Millisecond // for which a failed call waits for its withdrawal
	// until an ID whose request may still run is released again
	sweepDelay = cleanup.LateRequestWindow
	minPoll    = 4 * time.Millisecond // the first pause of a waiter is at most this
	maxPoll    = backoff.Max          // and no pause after a failed request is longer
)

// failFast makes a client repeat no command and no dial.
func failFast(o *redis.Options) { o.MaxRetries, o.DialerRetries = -1, 1 }

// retryAtOnce lets go-redis repeat a command without its random pause.
func retryAtOnce(o *redis.Options) { o.MinRetryBackoff, o.MaxRetryBackoff = -1, -1 }

// cacheScripts makes s cache the scripts that lock and unlock, so each takes one request.
func cacheScripts(t *testing.T, s *redistest.Server) {
	t.Helper()
	locktest.LockOnce(t, locktest.NewMutex(s, locktest.LongTTL))
}

// goCall calls f in a goroutine.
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
	if err := locktest.WaitBy(t, limit, done, "the call returns"); err != nil {
		t.Fatal(err)
	}
}

// deadlineIn returns a context whose deadline is d from now.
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

// errOfTry adapts a TryLockContext. The error is nil if the lock is busy or acquired.
func errOfTry(try func(context.Context) (bool, error)) func(context.Context) error {
	return func(ctx context.Context) error { _, err := try(ctx); return err }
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

// keyIsGone returns the condition that nobody holds the lock.
func keyIsGone(s *redistest.Server) func() bool {
	return func() bool { return s.Get(locktest.Key) == "" }
}

// awaitSleepers checks that n waiters are queued, and wait for a notification.
func awaitSleepers(t *testing.T, s *redistest.Server, n int) {
	t.Helper()
	redistest.Eventually(t, func() bool { return locktest.SubscribedWaiters(s) == n }, "%d waiters sleep", n)
}

// forFaces runs test in a bubble for each of locktest.Faces, one after another.
func forFaces(
	t *testing.T, name string, test func(*testing.T, *redistest.Server, locktest.NewLocker),
) {
	for face, newFace := range locktest.Lockers {
		t.Run(strings.TrimPrefix(name+"/"+face, "/"), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, newFace) })
		})
	}
}
