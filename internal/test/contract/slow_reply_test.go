package contract_test

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A renewed lease counts from when the renewal was sent, not from its reply.
func TestRenewalCountsFromItsRequest(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Link)
		m := warlock.NewMutex(line.Client(s), "key", time.Minute)
		m.Lock()
		defer m.Unlock()
		first := m.Lease().Deadline()
		time.Sleep(time.Second)
		line.SetDelay(100 * time.Millisecond)
		if err := m.Lease().Extend(t.Context(), time.Minute); err != nil {
			t.Fatal(err)
		}
		if moved := m.Lease().Deadline().Sub(first); moved != time.Second {
			t.Errorf("the deadline moved by %v, want 1s", moved)
		}
		line.SetDelay(0)
	})
}

// With WithReplicas, a renewal that no replica acknowledges does not move the deadline.
func TestUnreplicatedRenewalDoesNotCount(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Link)
		line.SetReplicas(1)
		m := warlock.NewMutex(line.Client(s), "key", 9*time.Second, warlock.WithReplicas(1))
		m.Lock()
		defer m.Unlock()
		held := m.Lease()
		deadline, ctx := held.Deadline(), held.Context()
		line.SetReplicas(0)
		time.Sleep(time.Until(deadline))
		s.WaitIdle()
		if ctx.Err() == nil {
			t.Errorf("the lease lasts %v beyond its first deadline", time.Until(held.Deadline()))
		}
	})
}

// A request for a lock may reach its new holder before the reply that grants it. The holder must
// release the lock at its unlock, and not retain it.
func TestRecallOvertakesTheGrant(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client, afterReply := s.Client(), make(chan func(), 1)
		client.AddHook(runAfterScript(afterReply))
		m := retainedMutex(t, s, client, "key")
		subscribed := retainedMutex(t, s, client, "other") // keeps the subscription open
		defer subscribed.Yield(context.Background())
		if err := m.Yield(t.Context()); err != nil {
			t.Fatal(err)
		}
		waiter, acquired := warlock.NewMutex(s.Client(), "key", time.Minute), make(chan time.Time, 1)
		afterReply <- func() {
			go func() {
				waiter.Lock()
				defer waiter.Unlock()
				acquired <- time.Now()
			}()
			time.Sleep(time.Millisecond)
		}
		locktest.LockOnce(t, m)
		unlocked := time.Now()
		if took := (<-acquired).Sub(unlocked); took != 0 {
			t.Errorf("the waiter got the lock %v after the unlock, want at once", took)
		}
		s.WaitIdle()
	})
}

// runAfterScript returns a hook that calls a function from fs, if there is one, between the reply
// to a script and its return.
func runAfterScript(fs <-chan func()) redistest.Hook {
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			err := next(ctx, cmd)
			if redistest.IsScript(cmd) && len(fs) > 0 {
				(<-fs)()
			}
			return err
		},
	}
}

// retainedMutex returns an unlocked Mutex that retains its lease.
func retainedMutex(t *testing.T, s *redistest.Server, c *redis.Client, key string) *warlock.Mutex {
	t.Helper()
	m := warlock.NewMutex(c, key, time.Minute, warlock.WithRetention(time.Hour))
	for range 3 {
		m.Lock()
		s.WaitIdle()
		m.Unlock()
		s.WaitIdle()
	}
	if s.Get(key) == "" {
		t.Fatalf("%s is not retained", key)
	}
	return m
}
