package contract_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests cover the idle connections that are closed untested, once several have failed.

const distantTTL, distantRoundTrip = 5 * time.Second, 50 * time.Millisecond

// holdWithDistantPools returns a held Mutex and its client. Redis is 50 ms away, and dials are as
// slow as with TLS. The main pool is full, and the pool for pipelines has that many connections.
func holdWithDistantPools(
	t *testing.T, s *redistest.Server, pipelines uint32, option func(*redis.Options),
) (*warlock.Mutex, *redis.Client) {
	s.Link.SetDelay(distantRoundTrip / 2)
	s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
	client := s.Client(manyConnections, option)
	if pipelines > 0 {
		fillPools(t, client, pipelines)
	}
	takeConnections(t, client, client.Options().PoolSize)()
	m := warlock.NewMutex(client, locktest.Key, distantTTL)
	locktest.LockOnce(t, m) // loads the scripts
	locktest.Lock(t, m)
	return m, client
}

// At one round trip for each connection, no renewal would get through in time.
func TestPromiseLeaseOutlivesADistantFormerMaster(t *testing.T) {
	const size = 640 // the default on 64 CPUs
	for _, pipelines := range []uint32{0, stalePool} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			m, _ := holdWithDistantPools(t, s, pipelines, func(o *redis.Options) { o.PoolSize = size })
			s.Link.Demote()
			time.Sleep(2 * distantTTL)
			locktest.Unlock(t, m)
		})
	}
}

// It takes a round trip to notice these faults, but not one for each connection. That holds behind
// a hook that sends a copy of each PING, too.
func TestReleaseGetsPastADistantPool(t *testing.T) {
	copyPings := redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if cmd.Name() == "ping" {
				cmd = redis.NewCmd(ctx, cmd.Args()...)
			}
			return next(ctx, cmd)
		},
	}
	for fault, roundTrips := range map[string]time.Duration{"demoted": 12, "reset": 14} {
		for _, hook := range []redistest.Hook{{}, copyPings} {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				m, client := holdWithDistantPools(t, s, 0, func(o *redis.Options) { o.PoolSize = stalePool })
				client.AddHook(hook)
				staleFaults[fault](s.Link)
				began := time.Now()
				locktest.Unlock(t, m)
				if n := time.Since(began) / distantRoundTrip; n != roundTrips {
					t.Errorf("%s: Unlock took %d round trips, want %d", fault, n, roundTrips)
				}
			})
		}
	}
}

// go-redis dials a replacement for each connection that is taken, which the release then gets.
// Closing more would only cost dials.
func TestMinIdleConnsAreNotClosedOnSuspicion(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, client := holdWithDistantPools(t, s, 0, func(o *redis.Options) {
			o.PoolSize, o.MinIdleConns = stalePool, stalePool
		})
		var failures atomic.Int64
		client.AddHook(countErrors(&failures))
		scripts := redistest.CountScripts(client)
		closedBefore := client.PoolStats().StaleConns
		s.Link.Demote()
		locktest.Unlock(t, m)
		if n := failures.Load(); n != 0 {
			t.Errorf("the hook has seen %d commands without a reply", n)
		}
		closed, rejected := int64(client.PoolStats().StaleConns-closedBefore), scripts.Load()-1
		if closed != rejected {
			t.Errorf("%d rejections have closed %d connections", rejected, closed)
		}
	})
}

// holdWithExpiredPool is like holdWithDistantPools, but most connections have expired since a
// burst. go-redis still counts them as idle, and dials when it gets to them.
func holdWithExpiredPool(
	t *testing.T, s *redistest.Server, onConnect func(context.Context, *redis.Conn) error,
) (*warlock.Mutex, *redis.Client) {
	const inUse, maxIdleTime = 10, time.Minute
	m, client := holdWithDistantPools(t, s, 0, func(o *redis.Options) {
		o.PoolSize, o.ConnMaxIdleTime, o.OnConnect = stalePool, maxIdleTime, onConnect
	})
	for range 2 {
		time.Sleep(maxIdleTime * 2 / 3)
		takeConnections(t, client, inUse)()
	}
	return m, client
}

// Closing on suspicion ends at the first dial, and keeps that connection. The release does not wait
// for it if Redis is far away, and dials too.
func TestClosingEndsAtExpiredConnections(t *testing.T) {
	for _, c := range []struct {
		fault           string
		roundTrip       time.Duration
		dials, failures int64
	}{
		{"demoted", time.Millisecond, 1, 0},
		{"demoted", distantRoundTrip, 2, 0},
		{"reset", time.Millisecond, 1, 1}, // the first release fails
		{"reset", distantRoundTrip, 3, 1}, // and is overdue, so the pool is checked
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			m, client := holdWithExpiredPool(t, s, nil)
			s.Link.SetDelay(c.roundTrip / 2)
			var dials, failures atomic.Int64
			client.AddHook(countDials(&dials))
			client.AddHook(countErrors(&failures))
			staleFaults[c.fault](s.Link)
			locktest.Unlock(t, m)
			if dials.Load() != c.dials || failures.Load() != c.failures {
				t.Errorf("got %d dials and %d failures, want %+v", dials.Load(), failures.Load(), c)
			}
		})
	}
}

// The connection that is dialed in the course of closing others must not skip OnConnect.
func TestClosingKeepsNoConnectionThatOnConnectRejects(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var rejectNext atomic.Bool
		m, client := holdWithExpiredPool(t, s, func(ctx context.Context, conn *redis.Conn) error {
			if reply, err := conn.Ping(ctx).Result(); reply != "PONG" {
				t.Errorf("the PING of OnConnect got %q, %v", reply, err)
			}
			if rejectNext.Swap(false) {
				return errors.New("not prepared")
			}
			return nil
		})
		s.Link.SetDelay(time.Millisecond / 2)
		var dials atomic.Int64
		client.AddHook(countDials(&dials))
		rejectNext.Store(true)
		s.Link.Demote()
		locktest.Unlock(t, m)
		if n := dials.Load(); n != 2 {
			t.Errorf("got %d dials, want 2", n)
		}
	})
}

// The last PING finds a connection that works.
func TestHooksSeeTheReplyToAPing(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, client := holdWithExpiredPool(t, s, nil)
		s.Link.SetDelay(time.Millisecond / 2)
		var reply atomic.Value
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				err := next(ctx, cmd)
				if cmd.Name() == "ping" {
					reply.Store(cmd.(*redis.StatusCmd).Val())
				}
				return err
			},
		})
		s.Link.Demote()
		locktest.Unlock(t, m)
		if got := reply.Load(); got != "PONG" {
			t.Errorf("the hook has seen %q, want PONG", got)
		}
	})
}

// Closing connections is only a shortcut. A release does not wait for it.
func TestReleaseDoesNotWaitForClosing(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, client := holdWithDistantPools(t, s, 0, func(o *redis.Options) { o.PoolSize = 3 })
		released := make(chan struct{})
		defer close(released)
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if cmd.Name() == "ping" {
					<-released
				}
				return next(ctx, cmd)
			},
		})
		s.Link.Demote()
		began := time.Now()
		locktest.Unlock(t, m)
		if n := time.Since(began) / distantRoundTrip; n != 9 { // three rejections, then a dial
			t.Errorf("Unlock took %d round trips, want 9", n)
		}
	})
}

// Connections are closed on suspicion only in the pool that has stale ones, and in proportion.
func TestFewStaleConnectionsCostFewHealthyOnes(t *testing.T) {
	const stale, closed = 5, 8
	for _, fault := range []string{"demoted", "reset"} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Link.SetDelay(time.Millisecond)
			client := s.Client(locktest.NoRetries, manyConnections)
			release := takeConnections(t, client, stale)
			staleFaults[fault](s.Link)
			fillPools(t, client, stalePool-stale)
			release() // the pool is a stack
			locktest.LockOnce(t, mutexOf(client))
			stats := client.PoolStats()
			if stats.StaleConns != closed || stats.PipelineStats.StaleConns != 0 {
				t.Errorf("%s: the pools have lost %d and %d connections, want %d and 0",
					fault, stats.StaleConns, stats.PipelineStats.StaleConns, closed)
			}
		})
	}
}
