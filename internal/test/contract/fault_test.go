package contract_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The library's timeouts and delays, for tests that check how long a call takes.
const (
	unlockTimeout  = time.Second            // for Unlock, or UnlockContext once ctx ends
	inlineTimeout  = 500 * time.Millisecond // for a request on the caller's goroutine
	cleanupTimeout = 100 * time.Millisecond // for a failed call to leave the queue
	// when a hung request is sent again, if Redis takes no time: it is overdue, and then checked
	resentAfter = 530 * time.Millisecond
	// delay before a release is repeated for a request that may run late
	repeatReleaseDelay = cleanup.LateRequestWindow
	minPoll            = 4 * time.Millisecond // a waiter's first backoff is at most this
	maxPoll            = backoff.Max          // longest backoff after a failed request
)

// failFast disables go-redis's command and dial retries.
func failFast(o *redis.Options) { o.MaxRetries, o.DialerRetries = -1, 1 }

// retryAtOnce disables go-redis's random backoff between retries.
func retryAtOnce(o *redis.Options) { o.MinRetryBackoff, o.MaxRetryBackoff = -1, -1 }

// cacheScripts loads the lock and unlock scripts, so each call takes one request.
func cacheScripts(t *testing.T, s *redistest.Server) {
	t.Helper()
	locktest.LockOnce(t, locktest.NewMutex(s, locktest.LongTTL))
}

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

func keyIsGone(s *redistest.Server) func() bool {
	return func() bool { return s.Get(locktest.Key) == "" }
}

// waitSubscribed checks that n waiters are queued and subscribed.
func waitSubscribed(t *testing.T, s *redistest.Server, n int) {
	t.Helper()
	redistest.Eventually(t, func() bool { return locktest.SubscribedWaiters(s) == n },
		"%d waiters are subscribed", n)
}

// forLockers runs test in a bubble for each of locktest.Lockers, sequentially.
func forLockers(
	t *testing.T, name string, test func(*testing.T, *redistest.Server, locktest.NewLocker),
) {
	for kind, newLocker := range locktest.Lockers {
		t.Run(strings.TrimPrefix(name+"/"+kind, "/"), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, newLocker) })
		})
	}
}

// refuseDials returns a hook that makes new connections fail for the next d.
func refuseDials(d time.Duration) redistest.Hook {
	until := time.Now().Add(d)
	return redistest.Hook{Dial: func(next redis.DialHook) redis.DialHook {
		return func(ctx context.Context, network, addr string) (net.Conn, error) {
			if time.Now().Before(until) {
				return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
			}
			return next(ctx, network, addr)
		}
	}}
}
