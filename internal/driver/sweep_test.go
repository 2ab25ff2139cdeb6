package driver_test

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A scan gets past a pool of closed connections, even if a busy machine delays the sweep's probes.
func TestScanOvertakesASlowSweep(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const size, delay = 10, time.Second
		s.Do("SET", "lock", "holder")
		s.Link.SetDelay(5 * time.Millisecond)
		client := s.Client(func(o *redis.Options) {
			o.PoolSize = size
			o.MaxRetries = -1 // as for the nodes of a ClusterClient
		})
		redistest.FillPools(t, client, size, size)
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if cmd.Name() == "ping" {
					time.Sleep(delay)
				}
				return next(ctx, cmd)
			},
		})
		s.Link.HangUp()
		keys, _, err := driver.New(client, new(driver.Naming)).Scan(t.Context(), 0, "*", size)
		if err != nil || len(keys) != 1 {
			t.Errorf("found %q, %v; want one key", keys, err)
		}
		time.Sleep(2 * delay) // the probes end
	})
}
