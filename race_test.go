package warlock_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are most useful with -race. The goroutines in each share one lock value, because
// the race detector cannot see the order that Redis imposes on two different values.

var (
	_ sync.Locker = (*warlock.Mutex)(nil)
	_ sync.Locker = (*warlock.RWMutex)(nil)
)

func TestMutexGuardsCounter(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const goroutines, increments = 10, 20
		var mu sync.Locker = warlock.NewMutex(s.Client(), key, ttl)
		counter := 0
		var group sync.WaitGroup
		for range goroutines {
			group.Go(func() {
				for range increments {
					mu.Lock()
					n := counter
					time.Sleep(time.Millisecond) // so that an overlap loses an increment
					counter = n + 1
					mu.Unlock()
				}
			})
		}
		group.Wait()
		if counter != goroutines*increments {
			t.Errorf("counter = %d, want %d", counter, goroutines*increments)
		}
	})
}

// Within a process, readers keep writers out until they unlock, even if Redis forgets the lock.
func TestRWMutexGuardsMapWhileRedisIsFlushed(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := warlock.NewRWMutex(s.Client(), key, ttl)
		paid := make(map[int]bool)
		var group sync.WaitGroup
		for range 3 {
			group.Go(func() {
				rw.RLock()
				defer rw.RUnlock()
				before := len(paid)
				time.Sleep(2 * ttl)
				if len(paid) != before {
					t.Errorf("the map grew from %d to %d under a read lock", before, len(paid))
				}
			})
		}
		synctest.Wait() // the readers hold the lock

		s.Do("FLUSHDB")
		for invoice := range 3 {
			group.Go(func() {
				rw.Lock()
				defer rw.Unlock()
				paid[invoice] = true
			})
		}
		group.Wait()
		if len(paid) != 3 {
			t.Errorf("the map has %d entries, want 3", len(paid))
		}
	})
}

// Other goroutines may use a Lease while its holder unlocks.
func TestConcurrentUse(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		mu := warlock.NewMutex(s.Client(), key, ttl)
		var group sync.WaitGroup
		share := func(ctx context.Context) error {
			l := warlock.LeaseFrom(ctx)
			group.Go(func() {
				_, _, _, _, _ = l.ID(), l.Fence(), l.Deadline(), l.Context().Err(), mu.Lease()
				err := l.Extend(t.Context(), ttl)
				if err != nil && !errors.Is(err, warlock.ErrNotHeld) {
					t.Errorf("Extend: %v", err)
				}
			})
			return nil
		}
		for range 4 {
			group.Go(func() {
				for range 10 {
					if err := mu.Do(t.Context(), share); err != nil {
						t.Errorf("Do: %v", err)
					}
					if mu.TryLock() {
						mu.Unlock()
					}
				}
			})
		}
		group.Wait()
		locktest.AssertOnlyFences(t, s)
	})
}
