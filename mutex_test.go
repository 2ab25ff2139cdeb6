package warlock_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Each test has its own Redis, and each client simulates a process. Time is virtual: requests
// are instant, a sleep costs nothing, and synctest.Wait returns once all other goroutines are
// blocked. Package internal/test/contract has the edge cases, for every kind of lock.

const (
	key = "lock:invoice:42"
	ttl = 10 * time.Second
)

func TestMutex(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		first := warlock.NewMutex(s.Client(), key, ttl)
		second := warlock.NewMutex(s.Client(), key, ttl)

		first.Lock()
		fence := first.Lease().Fence()
		if second.TryLock() {
			t.Fatal("TryLock succeeded on a held lock")
		}
		locked := make(chan error, 1)
		go func() { locked <- second.LockContext(t.Context()) }()
		time.Sleep(3 * ttl) // the lease is renewed
		synctest.Wait()
		if len(locked) > 0 {
			t.Fatalf("LockContext returned %v on a held lock", <-locked)
		}

		first.Unlock()
		start := time.Now()
		if err := <-locked; err != nil || time.Since(start) > 0 {
			t.Fatalf("LockContext returned %v after %v, want nil at once", err, time.Since(start))
		}
		if got := second.Lease().Fence(); got <= fence {
			t.Errorf("got fencing token %d after %d", got, fence)
		}
		second.Unlock()
		locktest.AssertOnlyFences(t, s) // no other key is left in Redis
	})
}

func TestTryLock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		mu := warlock.NewMutex(s.Client(), key, ttl)
		other := warlock.NewMutex(s.Client(), key, ttl)

		if !mu.TryLock() {
			t.Fatal("TryLock failed on a free lock")
		}
		if mu.TryLock() {
			t.Fatal("TryLock succeeded on a lock that this process holds")
		}
		if other.TryLock() {
			t.Fatal("TryLock succeeded on a lock that another process holds")
		}
		mu.Unlock()
		if !other.TryLock() {
			t.Fatal("TryLock failed after the other process unlocked")
		}
		other.Unlock()
	})
}

func TestGoroutinesAreServedInOrder(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		mu := warlock.NewMutex(s.Client(), key, ttl)
		mu.Lock()
		var served []int
		for i := range 10 {
			go func() {
				if mu.LockContext(t.Context()) == nil {
					served = append(served, i)
				}
			}()
			synctest.Wait()
		}

		// Any goroutine may unlock, and each Unlock serves one waiter.
		order := []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}
		for n := range len(order) + 1 {
			if !slices.Equal(served, order[:n]) {
				t.Fatalf("served %v after %d unlocks, want %v", served, n, order[:n])
			}
			mu.Unlock()
			synctest.Wait()
		}
	})
}

func TestCancel(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder := warlock.NewMutex(s.Client(), key, ttl)
		waiter := warlock.NewMutex(s.Client(), key, ttl)
		holder.Lock()

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		start := time.Now()
		if err := waiter.LockContext(ctx); !errors.Is(err, context.Canceled) {
			t.Fatalf("LockContext returned %v, want context.Canceled", err)
		}
		if waited := time.Since(start); waited != time.Second {
			t.Errorf("LockContext returned after %v, want 1s", waited)
		}

		holder.Unlock()
		if !holder.TryLock() {
			t.Fatal("the lock went to a waiter that had given up")
		}
		holder.Unlock()
	})
}

func TestMisuse(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		mu := warlock.NewMutex(s.Client(), key, ttl)
		locktest.Contains(t, locktest.PanicText(mu.Unlock), "unlocked mutex", key)

		rw := warlock.NewRWMutex(s.Client(), key, ttl)
		rw.RLock()
		locktest.Contains(t, locktest.PanicText(rw.Unlock), "use RUnlock", key)
		rw.RUnlock()

		rw.Lock()
		locktest.Contains(t, locktest.PanicText(rw.RUnlock), "use Unlock", key)
		rw.Unlock()
	})
}

// A lock needs a client and a key, so its zero value panics with the constructor's name.
func TestZeroValues(t *testing.T) {
	for _, c := range []struct {
		call func()
		want string
	}{
		{new(warlock.Mutex).Lock, "NewMutex"},
		{new(warlock.Mutex).Unlock, "NewMutex"},
		{new(warlock.RWMutex).RLock, "NewRWMutex"},
		{new(warlock.RWMutex).RUnlock, "NewRWMutex"},
		{func() { new(warlock.Keyed).Lock("42") }, "NewKeyed"},
		{func() { new(warlock.Keyed).Unlock("42") }, "NewKeyed"},
		{func() { _, _ = new(warlock.Keyed).LockAll(t.Context(), "42", "43") }, "NewKeyed"},
	} {
		locktest.Contains(t, locktest.PanicText(c.call), "warlock: ", c.want)
	}
}

func TestLostLease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		first := warlock.NewMutex(s.Client(), key, ttl)
		second := warlock.NewMutex(s.Client(), key, ttl)
		first.Lock()
		ctx := first.Lease().Context()

		s.Do("DEL", key)
		second.Lock()
		time.Sleep(ttl / 2) // a renewal finds that the lock has another holder
		if err := context.Cause(ctx); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("the lease ended with %v, want ErrLeaseLost", err)
		}

		if err := first.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext returned %v, want ErrLeaseLost", err)
		}
		if err := second.UnlockContext(t.Context()); err != nil {
			t.Errorf("the late unlock affected the next holder: %v", err)
		}
	})
}

func TestCond(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		mu := warlock.NewMutex(s.Client(), key, ttl)
		cond := sync.NewCond(mu)
		paid := false
		var group sync.WaitGroup
		for range 3 {
			group.Go(func() {
				mu.Lock()
				defer mu.Unlock()
				for !paid {
					cond.Wait()
				}
			})
		}
		synctest.Wait()
		if s.Do("GET", key) != nil {
			t.Error("the lock is held in Redis while all goroutines are in Wait")
		}

		mu.Lock()
		paid = true
		cond.Broadcast()
		mu.Unlock()
		group.Wait()
	})
}

func TestFakeClock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		clock := clockwork.NewFakeClock()
		mu := warlock.NewMutex(s.Client(), key, ttl, warlock.WithClock(clock))
		mu.Lock()
		defer mu.Unlock()
		ctx := mu.Lease().Context()

		for range 10 {
			clock.Advance(ttl / 2)
			synctest.Wait() // the renewal runs in the background
		}
		if err := context.Cause(ctx); err != nil {
			t.Fatalf("the lease was not renewed: %v", err)
		}

		clock.Advance(ttl) // too late to renew, as after a pause of the process
		synctest.Wait()
		if err := context.Cause(ctx); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("the lease ended with %v, want ErrLeaseLost", err)
		}
	})
}
