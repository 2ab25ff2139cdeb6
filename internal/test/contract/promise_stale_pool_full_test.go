package contract_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// smallPools returns a client that has room for size connections in each of its two pools.
func smallPools(s *redistest.Server, size int, readTimeout time.Duration) *redis.Client {
	s.Link.SetReplicas(1)
	s.Link.SetDelay(5 * time.Millisecond)
	return s.Client(locktest.NoRetries, func(o *redis.Options) {
		o.PoolSize, o.PipelinePoolSize = size, size
		o.ReadTimeout = readTimeout
	})
}

// The first two attempts at a renewal hang, and fill both pools. With a ReadTimeout of half the
// TTL, the first makes room just after the fourth is due.
func TestPromiseLeaseOutlivesFullPools(t *testing.T) {
	const lateness = 50 * time.Millisecond // stands for a first attempt that is sent late
	for name, opts := range map[string][]warlock.Option{
		"single commands": {silently},
		"pipelines":       {silently, warlock.WithReplicas(1)},
	} {
		for _, timeout := range []time.Duration{staleTTL / 4, staleTTL / 2} {
			t.Run(fmt.Sprint(name, ", ", timeout), func(t *testing.T) {
				redistest.AllowPoolWaits(t)
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					client := smallPools(s, 1, timeout+lateness)
					m := warlock.NewMutex(client, locktest.Key, staleTTL, opts...)
					held := locktest.Lock(t, m).Context()
					fillPools(t, client, 1)
					s.Link.Silence()
					time.Sleep(2 * staleTTL)
					mustMatch(t, context.Cause(held), nil)
					mustMatch(t, m.UnlockContext(t.Context()), nil)
				})
			})
		}
	}
}

// The program keeps the main pool full, and a renewal hangs in the other. The lease is too short to
// wait for a check of the pools, so a later attempt needs the connection that the first frees.
func TestPromiseShortLeaseOutlivesFullPools(t *testing.T) {
	const ttl = time.Second
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := smallPools(s, 1, ttl/2+ttl/14)
		m := warlock.NewMutex(client, locktest.Key, ttl, silently)
		held := locktest.Lock(t, m).Context()
		time.Sleep(ttl / 2) // a first renewal loads its script
		fillPools(t, client, 1)
		defer takeConnection(t, client)()
		s.Link.Silence()
		time.Sleep(2 * ttl)
		mustMatch(t, context.Cause(held), nil)
		mustMatch(t, m.UnlockContext(t.Context()), nil)
	})
}
