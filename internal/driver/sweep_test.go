package driver_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A scan gets past a pool of closed connections, even if a busy machine delays the sweep's probes.
// It does not wait for them beyond its deadline.
func TestScanWaitsForASlowSweep(t *testing.T) {
	const size, delay = 10, time.Second
	slowProbes := redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if cmd.Name() == "ping" {
				time.Sleep(delay)
			}
			return next(ctx, cmd)
		},
	}
	for timeout, want := range map[time.Duration]error{
		2 * delay: nil, delay / 2: context.DeadlineExceeded,
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Link.SetDelay(5 * time.Millisecond)
			client := s.Client(func(o *redis.Options) {
				o.PoolSize = size
				o.MaxRetries = -1 // as for the nodes of a ClusterClient
			})
			redistest.FillPools(t, client, size, size)
			client.AddHook(slowProbes)
			s.Link.HangUp()
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			began := time.Now()
			_, _, err := driver.New(client, new(driver.Naming)).Scan(ctx, 0, "*", size)
			if took := time.Since(began); !errors.Is(err, want) || took > timeout {
				t.Errorf("got %v after %v, want %v within %v", err, took, want, timeout)
			}
			time.Sleep(2 * delay) // the probes end
		})
	}
}
