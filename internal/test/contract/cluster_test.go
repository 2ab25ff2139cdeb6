package contract_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// halfFrozen returns a client of a cluster of two masters. The one with the lower half of the
// slots, which has the key "b", does not answer. The other has the key "a".
func halfFrozen(t *testing.T, s *redistest.Server) *redis.ClusterClient {
	frozen := new(redistest.Line)
	frozen.Break(func(int) redistest.Fault { return redistest.Lost })
	client := redis.NewClusterClient(&redis.ClusterOptions{
		ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
			return []redis.ClusterSlot{
				{Start: 0, End: 8191, Nodes: []redis.ClusterNode{{Addr: "frozen"}}},
				{Start: 8192, End: 16383, Nodes: []redis.ClusterNode{{Addr: "sound"}}},
			}, nil
		},
		NewClient: func(o *redis.Options) *redis.Client {
			if o.Addr == "frozen" {
				return frozen.Client(s)
			}
			return s.Client()
		},
	})
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// One master of a cluster does not answer, and many waits for its locks have ended. A wait for
// a lock of another master leaves the queue at once all the same.
func TestFrozenMasterHoldsUpNoOther(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := halfFrozen(t, s)
		waits := func(key string, within time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), within)
			defer cancel()
			if warlock.NewMutex(client, key, time.Minute).LockContext(ctx) == nil {
				t.Errorf("%s was locked", key)
			}
		}
		s.Do("SET", "a", "another program's", "PX", time.Hour.Milliseconds())
		var group sync.WaitGroup
		for i := range 100 {
			group.Go(func() { waits(fmt.Sprintf("{b}%d", i), 100*time.Millisecond) })
		}
		group.Wait()
		time.Sleep(5 * time.Second) // the requests are given up, and the releases begin
		waits("a", time.Second)
		if n := s.Do("ZCARD", "warlock:{a}:queue"); n != int64(0) {
			t.Errorf("%d wait in Redis, want none", n)
		}
	})
}
