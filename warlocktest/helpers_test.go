package warlocktest_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

const (
	key     = "invoice:42"
	ttl     = 10 * time.Second
	maxWait = 2 * time.Second
)

// withStart runs test with a Redis from Start. It uses a bubble, so that the
// real-time pauses in Advance do not depend on the machine.
func withStart(t *testing.T, test func(*testing.T, *warlocktest.Redis)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // let the locks' goroutines exit
		test(t, warlocktest.Start(t))
	})
}

// withBoth runs test once with Start and once with Bubble, passing the options that
// a lock needs in each.
func withBoth(t *testing.T, test func(*testing.T, *warlocktest.Redis, ...warlock.Option)) {
	t.Helper()
	t.Run("Start", func(t *testing.T) {
		withStart(t, func(t *testing.T, r *warlocktest.Redis) {
			test(t, r, warlock.WithClock(r.Clock()))
		})
	})
	t.Run("Bubble", func(t *testing.T) {
		warlocktest.Bubble(t, func(t *testing.T, r *warlocktest.Redis) { test(t, r) })
	})
}

// A do runs fn under a lock.
type do func(ctx context.Context, fn func(context.Context) error) error

// A kind creates a lock on key.
type kind func(*redis.Client, ...warlock.Option) do

// kinds has one lock for each way of setting timers and sending requests.
var kinds = map[string]kind{
	"Mutex": func(c *redis.Client, o ...warlock.Option) do {
		return warlock.NewMutex(c, key, ttl, o...).Do
	},
	"reader": func(c *redis.Client, o ...warlock.Option) do {
		return warlock.NewRWMutex(c, key, ttl, o...).RDo
	},
	"Semaphore": func(c *redis.Client, o ...warlock.Option) do {
		return warlock.NewSemaphore(c, key, 1, ttl, o...).Do
	},
	"DoAll": func(c *redis.Client, o ...warlock.Option) do {
		k := warlock.NewKeyed(c, "invoice:", ttl, o...)
		return func(ctx context.Context, fn func(context.Context) error) error {
			return k.DoAll(ctx, []string{"42", "43"}, fn)
		}
	},
	"by key": func(c *redis.Client, o ...warlock.Option) do {
		return func(ctx context.Context, fn func(context.Context) error) error {
			return warlock.Do(ctx, c, key, ttl, fn, o...)
		}
	},
}

// eachKind is withStart for each kind of lock.
func eachKind(t *testing.T, test func(*testing.T, *warlocktest.Redis, kind)) {
	for name, newLock := range kinds {
		t.Run(name, func(t *testing.T) {
			withStart(t, func(t *testing.T, r *warlocktest.Redis) { test(t, r, newLock) })
		})
	}
}

func noop(context.Context) error { return nil }

// start calls do in a goroutine, and returns a channel of its error.
func start(t *testing.T, do do) <-chan error {
	done := make(chan error, 1)
	go func() { done <- do(t.Context(), noop) }()
	return done
}

// wantResult waits for a call from start, whose error must match want.
func wantResult(t *testing.T, done <-chan error, want error) {
	t.Helper()
	select {
	case err := <-done:
		wantErr(t, err, want)
	case <-time.After(hangTimeout):
		t.Fatalf("the call has not returned after %v", hangTimeout)
	}
}

// wantErr checks that err matches want, which may be nil.
func wantErr(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got the error %v, want %v", err, want)
	}
}

// advanceUnder advances r by d under the lock of do, and returns the error of do.
func advanceUnder(t *testing.T, r *warlocktest.Redis, do do, d time.Duration) error {
	return do(t.Context(), func(context.Context) error {
		r.Advance(d)
		return nil
	})
}

// A dialHook is a hook that runs before each dial, and fails it if it returns an error.
type dialHook func() error

func (h dialHook) DialHook(next redis.DialHook) redis.DialHook {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		if err := h(); err != nil {
			return nil, err
		}
		return next(ctx, network, addr)
	}
}

func (dialHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (dialHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}
