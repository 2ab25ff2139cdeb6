package warlocktest

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/warlock-go/warlock"
)

// holdTTL is the TTL used by Hold, HoldShared and HoldPermits.
const holdTTL = time.Minute

// Hold simulates another process that holds the lock key exclusively, blocking
// writers, readers and semaphores. It renews its lease until release is called or
// the test ends. The TTL is one minute, so it loses the lock if Redis is down for
// that long. See also [Redis.HoldShared] and [Redis.HoldPermits].
//
// Calling release frees the lock or hands it to the first waiter. It is safe to
// call more than once and from any goroutine. While Redis is down, it returns
// within one second of real time, and the lock is free once the lease expires.
//
// Hold does not wait. It fails the test if the lock is held or has waiters, or if
// Redis is down.
func (r *Redis) Hold(key string) (release func()) {
	r.t.Helper()
	mu := warlock.NewMutex(r.Client(), key, holdTTL, r.holdOptions()...)
	return r.hold(fmt.Sprintf("Hold(%q)", key), 1, mu.TryLockContext, mu.Unlock)
}

// HoldShared is like [Redis.Hold] but takes a read lock, so other readers can join it.
func (r *Redis) HoldShared(key string) (release func()) {
	r.t.Helper()
	rw := warlock.NewRWMutex(r.Client(), key, holdTTL, r.holdOptions()...)
	return r.hold(fmt.Sprintf("HoldShared(%q)", key), 1, rw.TryRLockContext, rw.RUnlock)
}

// HoldPermits is like [Redis.Hold] but takes n of the limit permits of the
// semaphore key. Calling release frees all n; to free them one at a time, call
// HoldPermits once per permit.
//
// HoldPermits fails the test if n is not between 1 and limit, or if fewer than n
// permits are free.
func (r *Redis) HoldPermits(key string, n, limit int) (release func()) {
	r.t.Helper()
	call := fmt.Sprintf("HoldPermits(%q, %d, %d)", key, n, limit)
	if n < 1 || n > limit {
		r.t.Fatalf("warlocktest: %s: the number of permits must be between 1 and the limit", call)
	}
	sem := warlock.NewSemaphore(r.Client(), key, limit, holdTTL, r.holdOptions()...)
	return r.hold(call, n, sem.TryAcquireContext, sem.Release)
}

func (r *Redis) holdOptions() []warlock.Option {
	options := []warlock.Option{warlock.WithLogger(slog.New(slog.DiscardHandler))}
	if r.clock != nil {
		options = append(options, warlock.WithClock(r.clock))
	}
	return options
}

// hold calls try n times and returns a function that calls unlock once per
// success. The string call identifies the caller in failure messages.
func (r *Redis) hold(
	call string, n int, try func(context.Context) (bool, error), unlock func(),
) (release func()) {
	r.t.Helper()
	held := 0
	release = sync.OnceFunc(func() {
		var unlocks sync.WaitGroup // concurrent, because each is slow if Redis is down
		for range held {
			unlocks.Go(unlock)
		}
		unlocks.Wait()
	})
	r.t.Cleanup(func() {
		r.Up() // the test may have left it down
		release()
	})
	for ; held < n; held++ {
		switch locked, err := try(context.Background()); {
		case err != nil:
			r.t.Fatalf("warlocktest: %s: %v", call, err)
		case !locked:
			r.t.Fatalf("warlocktest: %s: the lock is held or has waiters: "+
				"take it before the code under test does, or use Steal", call)
		}
	}
	return release
}
