package contract_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests cover the sweep, which tests all idle connections once several have failed.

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

func isSweep(cmd redis.Cmder) bool { return cmd.Name() == "ping" || redistest.IsEcho(cmd) }

// It takes a round trip to notice these faults, but not one for each connection. That holds behind
// a hook that sends a copy of each probe, too.
func TestReleaseGetsPastADistantPool(t *testing.T) {
	copyProbes := redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if isSweep(cmd) {
				cmd = redis.NewCmd(ctx, cmd.Args()...)
			}
			return next(ctx, cmd)
		},
	}
	for fault, roundTrips := range map[string]time.Duration{"demoted": 8, "reset": 8} {
		for _, hook := range []redistest.Hook{{}, copyProbes} {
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

// go-redis dials a replacement for each connection that is taken. The probes must not get those in
// place of the stale ones.
func TestSweepGetsPastMinIdleConns(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, client := holdWithDistantPools(t, s, 0, func(o *redis.Options) {
			o.PoolSize, o.MinIdleConns = stalePool, stalePool
		})
		var failures atomic.Int64
		client.AddHook(countErrors(&failures))
		before := client.PoolStats()
		s.Link.Demote()
		locktest.Unlock(t, m)
		if n := failures.Load(); n != 0 {
			t.Errorf("the hook has seen %d commands without a reply", n)
		}
		const want = stalePool + 1 // the release dials too, and the pool has no room to keep that one
		if closed := client.PoolStats().StaleConns - before.StaleConns; closed != want {
			t.Errorf("%d connections were closed, want %d", closed, want)
		}
	})
}

// holdWithExpiredPool is like holdWithDistantPools, but most connections have expired since a
// burst. go-redis still counts them as idle, and dials when it gets to them.
func holdWithExpiredPool(
	t *testing.T, s *redistest.Server, size int, onConnect func(context.Context, *redis.Conn) error,
) (*warlock.Mutex, *redis.Client) {
	const inUse, maxIdleTime = 10, time.Minute
	m, client := holdWithDistantPools(t, s, 0, func(o *redis.Options) {
		o.PoolSize, o.ConnMaxIdleTime, o.OnConnect = size, maxIdleTime, onConnect
	})
	for range 2 {
		time.Sleep(maxIdleTime * 2 / 3)
		takeConnections(t, client, inUse)()
	}
	return m, client
}

// A sweep ends once a probe has had to dial. Of its waves, the fourth gets past the ten live
// connections, with 15 probes in all.
func TestSweepEndsAtExpiredConnections(t *testing.T) {
	const size, limit = 640, 5 + 4 // the others are for the check and the release
	for name, fault := range redistest.Sample(staleFaults, "silent", "demoted") {
		for _, roundTrip := range redistest.SampleFirst(time.Millisecond, distantRoundTrip) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				m, client := holdWithExpiredPool(t, s, size, nil)
				s.Link.SetDelay(roundTrip / 2)
				var dials atomic.Int64
				client.AddHook(countDials(&dials))
				fault(s.Link)
				mustMatch(t, m.UnlockContext(t.Context()), nil)
				if n := dials.Load(); n > limit {
					t.Errorf("%s, %v away: %d dials, want at most %d", name, roundTrip, n, limit)
				}
			})
		}
	}
}

// A probe finds a connection that works.
func TestHooksSeeTheReplyToAPing(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, client := holdWithExpiredPool(t, s, stalePool, nil)
		s.Link.SetDelay(time.Millisecond / 2)
		var pongs atomic.Int64
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				err := next(ctx, cmd)
				if ping, ok := cmd.(*redis.StatusCmd); ok && ping.Val() == "PONG" {
					pongs.Add(1)
				}
				return err
			},
		})
		s.Link.Reset()
		locktest.Unlock(t, m)
		time.Sleep(time.Second)
		if pongs.Load() == 0 {
			t.Error("the hook has seen no PONG")
		}
	})
}

// A sweep is only a shortcut. A release does not wait for probes that hang in a hook.
func TestReleaseDoesNotWaitForProbes(t *testing.T) {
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
		s.Link.Reset()
		began := time.Now()
		locktest.Unlock(t, m)
		if n := time.Since(began) / distantRoundTrip; n != 9 { // three resets, then a dial
			t.Errorf("Unlock took %d round trips, want 9", n)
		}
	})
}

func TestPromiseSweepClosesOnlyStaleConnections(t *testing.T) {
	const stale = 5
	for _, fault := range []string{"demoted", "reset", "closed"} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Link.SetDelay(time.Millisecond)
			client := s.Client(locktest.NoRetries, manyConnections)
			release := takeConnections(t, client, stale)
			staleFaults[fault](s.Link)
			fillPools(t, client, stalePool-stale)
			release() // the pool is a stack
			locktest.LockOnce(t, mutexOf(client))
			time.Sleep(time.Second)
			stats := client.PoolStats()
			if stats.StaleConns != stale || stats.PipelineStats.StaleConns != 0 {
				t.Errorf("%s: the pools have lost %d and %d connections, want %d and 0",
					fault, stats.StaleConns, stats.PipelineStats.StaleConns, stale)
			}
		})
	}
}

// Two connections are closed, and Redis pauses just as the others are probed. The program goes on
// sending commands.
func TestPromisePauseDuringASweepHarmsNothing(t *testing.T) {
	const stale, pause = 2, 2500 * time.Millisecond
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client(locktest.NoRetries, manyConnections)
		release := takeConnections(t, client, stale)
		s.Link.HangUp()
		fillPools(t, client, stalePool-stale)
		release() // the pool is a stack
		var program sync.WaitGroup
		client.AddHook(onFirstPing(func() {
			s.Link.Freeze()
			time.AfterFunc(pause, s.Link.Thaw)
			for i := range stalePool {
				program.Go(func() {
					time.Sleep(time.Duration(i) * pause / stalePool)
					mustMatch(t, client.Exists(t.Context(), "data").Err(), nil)
				})
			}
		}))
		began := time.Now()
		locktest.LockOnce(t, mutexOf(client))
		if took := time.Since(began); took < pause {
			t.Fatalf("there was no sweep: the call took %v", took)
		}
		program.Wait()
		if stats := client.PoolStats(); stats.StaleConns+stats.PipelineStats.StaleConns != stale {
			t.Errorf("the pools have lost %d and %d connections, want %d in all",
				stats.StaleConns, stats.PipelineStats.StaleConns, stale)
		}
	})
}

// onFirstPing returns a hook that calls f before the first PING.
func onFirstPing(f func()) redistest.Hook {
	var once sync.Once
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if cmd.Name() == "ping" {
				once.Do(f)
			}
			return next(ctx, cmd)
		},
	}
}

// A failover or a proxy's reload may break the connections again just after a sweep.
func TestPoolThatBreaksAgainAtOnce(t *testing.T) {
	for _, fault := range []string{"demoted", "reset", "closed"} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Link.SetDelay(time.Millisecond)
			client := s.Client(locktest.NoRetries, manyConnections)
			m := mutexOf(client)
			locktest.LockOnce(t, m)
			for round := range 5 {
				takeConnections(t, client, 8)()
				staleFaults[fault](s.Link)
				start := time.Now()
				if locked, err := m.TryLockContext(t.Context()); !locked {
					t.Fatalf("%s, round %d: TryLockContext = false, %v", fault, round, err)
				}
				if took := time.Since(start); took >= 50*time.Millisecond {
					t.Errorf("%s, round %d: TryLockContext took %v", fault, round, took)
				}
				locktest.Unlock(t, m)
			}
		})
	}
}

// The manual allows MaxActiveConns as low as PoolSize. A command then waits for a probe to return
// its connection, whereas go-redis would fail it if the limit were lower.
func TestSweepOfAPoolWithMaxActiveConns(t *testing.T) {
	const stale = 2
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client(locktest.NoRetries, manyConnections, func(o *redis.Options) {
			o.PoolSize, o.MaxActiveConns = stalePool, stalePool
		})
		release := takeConnections(t, client, stale)
		s.Link.Demote()
		takeConnections(t, client, stalePool-stale)()
		release() // the pool is a stack
		try := locktest.Begin(t, tryLockErr(mutexOf(client).TryLockContext))
		for start := time.Now(); client.PoolStats().IdleConns > 0; time.Sleep(100 * time.Microsecond) {
			if time.Since(start) > time.Second {
				t.Fatal("no sweep has taken the idle connections")
			}
		}
		var program sync.WaitGroup
		for range stalePool {
			program.Go(func() {
				if err := client.Ping(t.Context()).Err(); err != nil {
					t.Errorf("a command of the program: %v", err)
				}
			})
		}
		program.Wait()
		try.SucceedsAfter(0, 50*time.Millisecond)
	})
}
