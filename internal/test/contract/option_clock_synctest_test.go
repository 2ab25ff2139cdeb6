package contract_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/bubble"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Users test their code in testing/synctest bubbles. Using a channel or timer
// outside the bubble that created it is a fatal error, so the library must not
// keep any in a package variable.

// Batching and notifications work in two consecutive bubbles.
func TestConsecutiveBubbles(t *testing.T) {
	for range 2 {
		synctest.Test(t, func(t *testing.T) {
			r := bubble.Start()
			defer r.Close()
			inside := 0 // guarded by the ID "shared"
			var group sync.WaitGroup
			for range 2 {
				client := redistest.BubbleClient(r)
				defer client.Close()
				var batches atomic.Int64
				client.AddHook(redistest.Hook{Pipeline: func(ctx context.Context, cmds []redis.Cmder,
					next redis.ProcessPipelineHook) error {
					if redistest.IsScript(cmds[0]) { // not a connection handshake
						batches.Add(1)
					}
					return next(ctx, cmds)
				}})
				k := warlock.NewKeyed(client, locktest.Prefix, time.Minute)
				// LockAll sends a batch regardless of the number of cores.
				unlock, err := k.LockAll(t.Context(), fmt.Sprint("x", client), fmt.Sprint("y", client))
				if err != nil {
					t.Error(err)
					return
				}
				unlock()
				defer func() {
					if batches.Load() == 0 {
						t.Error("no request was batched, so the test proves nothing")
					}
					locktest.AssertUnused(t, k)
				}()
				for i := range 40 {
					group.Go(func() {
						for n := range 5 {
							id := fmt.Sprint(i, "-", n)
							k.Lock(id)
							k.Unlock(id)
						}
						k.Lock("shared")
						if inside++; inside != 1 {
							t.Error("two goroutines hold one ID")
						}
						time.Sleep(time.Millisecond) // virtual time
						inside--
						k.Unlock("shared")
					})
				}
			}
			group.Wait()
			time.Sleep(2 * time.Second) // a subscriber stops a second after its last waiter
		})
	}
}

// A bubble fails if its test returns while a goroutine sleeps. Here no time passes at all.
func TestABurstLeavesNothingAsleepInABubble(t *testing.T) {
	for _, size := range []int{8, 30, 200} {
		synctest.Test(t, func(t *testing.T) {
			server := bubble.Start()
			defer server.Close()
			client := redis.NewClient(&redis.Options{
				Addr: bubble.Addr, Dialer: server.Dial, PoolSize: 20,
				MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
			})
			defer client.Close()
			k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL)
			start := time.Now()
			var calls sync.WaitGroup
			for _, id := range numberedIDs(size) {
				calls.Go(func() { mustMatch(t, k.Do(t.Context(), id, noWork), nil) })
			}
			calls.Wait()
			if d := time.Since(start); d != 0 {
				t.Errorf("%d calls took %v", size, d)
			}
		})
	}
}
