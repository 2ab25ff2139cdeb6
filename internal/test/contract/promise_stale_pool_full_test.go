package contract_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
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
// wait for a check of the pools, so the fourth attempt must take the room that the first makes.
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

// The fourth attempt waits only if the first found room, none has returned, and both pools
// are full.
func TestFourthRenewalWaitsForRoom(t *testing.T) {
	const long = 2 * staleTTL
	fail := func() error { return errors.New("the hook refuses") }
	stall := func() error { // takes no connection
		time.Sleep(staleTTL / 2)
		return fail()
	}
	for name, c := range map[string]struct {
		pool        int
		readTimeout time.Duration
		third       func() error // runs instead of the third attempt
		wait        time.Duration
	}{
		"the first times out": {pool: 1, readTimeout: staleTTL/2 + time.Second/2, wait: time.Second / 2},
		"none times out":      {pool: 1, readTimeout: long, wait: staleTTL / 12},
		"the third fails":     {pool: 1, readTimeout: long, third: fail},
		"a pool has room":     {pool: 2, readTimeout: long, third: stall},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.AllowPoolWaits(t)
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := smallPools(s, c.pool, c.readTimeout)
				m := warlock.NewMutex(client, locktest.Key, staleTTL, warlock.WithReplicas(1), silently)
				locktest.Lock(t, m)
				fillPools(t, client, uint32(c.pool))
				sent := timeRenewals(client, c.third)
				s.Link.Freeze()
				first, _, _, fourth := <-sent, <-sent, <-sent, <-sent
				// With the main pool full, an attempt also waits up to 10 ms for a batch.
				if wait := fourth.Sub(first) - staleTTL/2; wait < c.wait-time.Microsecond ||
					wait > c.wait+10*time.Millisecond {
					t.Errorf("the fourth attempt waited %v, want %v", wait, c.wait)
				}
				s.Link.Thaw()
				mustMatch(t, m.UnlockContext(t.Context()), nil)
				time.Sleep(staleTTL) // for a stalled hook
			})
		})
	}
}

// The program's pipelines keep both pools full, so the first attempt finds no room. The fourth
// queues at once, although the others have not returned.
func TestFourthRenewalKeepsItsPlaceInBusyPools(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := smallPools(s, 1, staleTTL)
		m := warlock.NewMutex(client, locktest.Key, staleTTL, warlock.WithReplicas(1), silently)
		held := locktest.Lock(t, m).Context()
		fillPools(t, client, 1)
		sent := timeRenewals(client, nil)
		s.Link.SetReplicas(0) // so that WAIT is a slow command
		var group sync.WaitGroup
		for range 9 { // one in each pool, and a queue of 7 s
			group.Go(func() {
				for held.Err() == nil {
					pipe := client.Pipeline()
					pipe.Do(held, "wait", 1, 1000)
					_, _ = pipe.Exec(held) // only its duration matters
				}
			})
		}
		first, _, _, fourth := <-sent, <-sent, <-sent, <-sent
		if wait := fourth.Sub(first) - staleTTL/2; wait > 10*time.Millisecond {
			t.Errorf("the fourth attempt waited %v", wait)
		}
		s.Link.SetReplicas(1)
		_ = m.UnlockContext(t.Context()) // the lease may have expired in that queue
		group.Wait()
	})
}

// timeRenewals reports when client is asked to send each of its next four pipelines of scripts.
// If third is not nil, it runs instead of the third one.
func timeRenewals(client *redis.Client, third func() error) <-chan time.Time {
	sent := make(chan time.Time, 4)
	var count atomic.Int32
	client.AddHook(redistest.Hook{
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			if !redistest.IsScript(cmds[0]) {
				return next(ctx, cmds)
			}
			n := count.Add(1)
			if n <= 4 {
				sent <- time.Now()
			}
			if n == 3 && third != nil {
				return third()
			}
			return next(ctx, cmds)
		},
	})
	return sent
}
