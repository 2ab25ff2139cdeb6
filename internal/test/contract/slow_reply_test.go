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

// A renewed lease's deadline counts from when the renewal was sent, not from its reply.
func TestRenewalCountsFromItsRequest(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		m := warlock.NewMutex(link.Client(s), "key", time.Minute)
		m.Lock()
		defer m.Unlock()
		first := m.Lease().Deadline()
		time.Sleep(time.Second)
		link.SetDelay(100 * time.Millisecond)
		if err := m.Lease().Extend(t.Context(), time.Minute); err != nil {
			t.Fatal(err)
		}
		if moved := m.Lease().Deadline().Sub(first); moved != time.Second {
			t.Errorf("the deadline moved by %v, want 1s", moved)
		}
		link.SetDelay(0)
	})
}

// With WithReplicas, a renewal that no replica acknowledges does not move the deadline.
func TestUnreplicatedRenewalDoesNotCount(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		link.SetReplicas(1)
		m := warlock.NewMutex(link.Client(s), "key", 9*time.Second, warlock.WithReplicas(1))
		m.Lock()
		defer m.Unlock()
		held := m.Lease()
		deadline, ctx := held.Deadline(), held.Context()
		link.SetReplicas(0)
		time.Sleep(time.Until(deadline))
		s.WaitIdle()
		if ctx.Err() == nil {
			t.Errorf("the lease lasts %v beyond its first deadline", time.Until(held.Deadline()))
		}
	})
}

// A recall may reach the new holder before the reply that grants it the lock.
// The holder must then release the lock on Unlock instead of retaining it.
func TestRecallOvertakesTheGrant(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client, afterReply := s.Client(), make(chan func(), 1)
		client.AddHook(runAfterScript(afterReply))
		m := idleMutex(t, s, client, "key")
		subscribed := idleMutex(t, s, client, "other") // keeps the subscriber active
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

// runAfterScript returns a hook that calls a pending function from fs, if any,
// after a script's reply arrives and before the caller sees it.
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

func idleMutex(t *testing.T, s *redistest.Server, c *redis.Client, key string) *warlock.Mutex {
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
