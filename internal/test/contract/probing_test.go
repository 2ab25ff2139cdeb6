package contract_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// While one cluster master is frozen, a waiter on another stays notifiable and rarely polls.
func TestFrozenMasterDoesNotForcePolling(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, requests := halfFrozen(t, s), new(atomic.Int64)
		client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
			if !redistest.IsProbe(script) && script.Args()[3] == "a" {
				requests.Add(1)
			}
		}))
		if !warlock.NewMutex(s.Client(), "a", time.Minute).TryLock() {
			t.Fatal("could not lock a")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var group sync.WaitGroup
		for _, key := range []string{"a", "{b}1", "{b}2", "{b}3", "{b}4", "{b}5"} {
			group.Go(func() {
				if warlock.NewMutex(client, key, time.Minute).LockContext(ctx) == nil {
					t.Errorf("%s was locked", key)
				}
			})
		}
		group.Wait()
		if n := requests.Load(); n > 60 {
			t.Errorf("the waiter sent %d requests in a minute", n)
		}
	})
}
