package contract_test

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// lockCount is the size of the scale tests. miniredis runs scripts slowly.
func lockCount() int {
	if !redistest.Long() || !onServer {
		return 500
	}
	return 10_000
}

// acquireAll acquires n keys concurrently, 250 at a time.
func acquireAll(t *testing.T, client *redis.Client, n int, opts ...warlock.Option) []*warlock.Lock {
	locks := make([]*warlock.Lock, n)
	var group sync.WaitGroup
	for i, key := range numberedIDs(n) {
		group.Go(func() {
			l, err := warlock.Acquire(t.Context(), client, key, acquireTTL, opts...)
			locks[i] = l
			if err != nil {
				t.Error(err)
			}
		})
		if i%250 == 249 {
			group.Wait()
		}
	}
	group.Wait()
	return locks
}

// Held Locks need no goroutines, are renewed in batches and share a log rate limit.
func TestManyLocksAreHeld(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		n, log, link := lockCount(), new(redistest.Log), new(redistest.Link)
		client, before := link.Client(s, failFast), runtime.NumGoroutine()
		locks := acquireAll(t, client, n, warlock.WithLogger(log.Logger()))
		trips := locktest.CountTrips(client)
		time.Sleep(acquireTTL/3 + batchDelay)
		s.WaitIdle()
		const spread = int(acquireTTL / 12 / batchDelay) // number of timer-triggered batches
		if got, most := int(trips.Load()), 2*(n/64+spread); got == 0 || got > most {
			t.Errorf("%d renewals took %d round trips, want at most %d", n, got, most)
		}
		if more := runtime.NumGoroutine() - before; more > 100 { // miniredis has one per connection
			t.Errorf("%d locks keep %d goroutines", n, more)
		}
		link.Down()
		time.Sleep(acquireTTL / 2)
		link.Up()
		time.Sleep(acquireTTL / 2)
		for _, l := range locks {
			if err := context.Cause(l.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if lines := log.Count("\n"); lines != 1 {
			t.Errorf("the outage is logged in %d lines, want 1", lines)
		}
	})
}

// Many calls that wait for an unresponsive server or one holder log each warning once.
func TestManyAcquiresWait(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		log, link := new(redistest.Log), new(redistest.Link)
		client := link.Client(s, func(o *redis.Options) { o.ReadTimeout = time.Hour })
		s.Do("SET", locktest.Key, foreignID)
		ctx, cancel := context.WithCancel(t.Context())
		var group sync.WaitGroup
		logger := warlock.WithLogger(log.Logger())
		link.Freeze()
		for range 50 {
			group.Go(func() {
				_, err := warlock.Acquire(ctx, client, locktest.Key, acquireTTL, logger)
				if !errors.Is(err, context.Canceled) {
					t.Errorf("Acquire: %v", err)
				}
			})
		}
		time.Sleep(acquireTTL / 2)
		link.Thaw()
		time.Sleep(acquireTTL)
		if log.Count("is not responding") != 1 || log.Count("longer than the TTL") != 1 {
			t.Errorf("want one line for the outage and one for the long wait:\n%s", log)
		}
		cancel()
		group.Wait()
	})
}

// Expired Locks log nothing and are garbage collected while the client stays in use.
func TestPromiseNothingIsLeftOfExpiredLocks(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		n, log, client := lockCount(), new(redistest.Log), s.Client()
		var observers []weak.Pointer[locktest.Recorder] // each is reachable from one Lock
		for _, key := range numberedIDs(n) {
			events := new(locktest.Recorder)
			observers = append(observers, weak.Make(events))
			_, err := warlock.Acquire(t.Context(), client, key, acquireTTL,
				warlock.WithoutRenewal(), warlock.WithLogger(log.Logger()),
				warlock.WithObserver(events))
			if err != nil {
				t.Fatal(err)
			}
		}
		defer wantRelease(t, mustAcquire(t, client), nil)
		time.Sleep(acquireTTL)
		s.WaitIdle()
		runtime.GC()
		alive := slices.DeleteFunc(observers, func(p weak.Pointer[locktest.Recorder]) bool {
			return p.Value() == nil
		})
		if len(alive) > 0 {
			t.Errorf("%d of %d expired Locks are still in memory", len(alive), n)
		}
		if log.String() != "" {
			t.Errorf("the log is %q", log)
		}
	})
}
