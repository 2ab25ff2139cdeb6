package contract_test

import (
	"context"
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

// staleFaults make the open connections of a Link useless.
var staleFaults = map[string]func(*redistest.Link){
	"silent":  (*redistest.Link).Silence,
	"demoted": (*redistest.Link).Demote,
	"closed":  (*redistest.Link).HangUp,
	"reset":   (*redistest.Link).Reset,
}

// withStalePools runs test for every kind of lock and every fault, with n locks held. All
// connections have just become stale. Redis is 10 ms away, and dials are as slow as with TLS.
func withStalePools(t *testing.T, n int, test func(*testing.T, []*redistest.Server, []staleLock)) {
	idle := uint32(stalePool)
	if !redistest.Long() {
		idle = uint32(n) + 5
	}
	for name, kind := range staleKinds {
		for faultName, fault := range redistest.SampleFor(name, staleKinds, staleFaults) {
			t.Run(fmt.Sprintf("%s, %d held, %s", name, n, faultName), func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					servers, clients := staleServers(t, s, name, manyConnections)
					held := kind(t, clients, n)
					time.Sleep(200 * time.Millisecond) // a quorum's last votes still use connections
					for _, client := range clients {
						fillPools(t, client, idle)
					}
					for _, s := range servers {
						s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
						fault(s.Link)
					}
					test(t, servers, held)
				})
			})
		}
	}
}

func TestPromiseLeaseOutlivesItsConnections(t *testing.T) {
	for _, n := range redistest.SampleFirst(1, 2, 20) {
		withStalePools(t, n, func(t *testing.T, _ []*redistest.Server, held []staleLock) {
			time.Sleep(2 * staleTTL)
			for _, l := range held {
				mustMatch(t, context.Cause(l.ctx), nil)
				mustMatch(t, l.release(t.Context()), nil)
			}
		})
	}
}

// A load balancer has forgotten only the connections that were idle for long. Many leases are
// renewed at once, so most of their requests get those.
func TestLeasesOutliveConnectionsBehindHealthyOnes(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(manyConnections, locktest.NoRetries)
		held := staleKinds["Mutex"](t, []redis.UniversalClient{client}, 20)
		s.Link.SetDelay(5 * time.Millisecond)
		fillPools(t, client, stalePool)
		silenceAndAdd(t, s, client, 1, true)
		time.Sleep(2 * staleTTL)
		for _, l := range held {
			mustMatch(t, l.release(t.Context()), nil)
		}
	})
}

// MinIdleConns replaces each connection that is taken, and puts the new one first.
func TestPromiseLeaseOutlivesMinIdleConns(t *testing.T) {
	const minIdle = 40
	for _, size := range []int{minIdle, 2 * minIdle} {
		for _, fifo := range redistest.SampleFirst(false, true) {
			for name, fault := range redistest.Sample(staleFaults, "silent", "demoted") {
				t.Run(fmt.Sprintf("%s, pool of %d, FIFO: %v", name, size, fifo), func(t *testing.T) {
					redistest.AllowPoolWaits(t)
					redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
						client := s.Client(manyConnections, func(o *redis.Options) {
							o.PoolSize = size
							o.MinIdleConns = minIdle
							o.PoolFIFO = fifo
						})
						held := staleKinds["Mutex"](t, []redis.UniversalClient{client}, 30)
						s.Link.SetDelay(5 * time.Millisecond)
						takeConnections(t, client, size)()
						redistest.FillPools(t, client, 0, stalePool) // or a renewal would simply dial there
						s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
						fault(s.Link)
						time.Sleep(2 * staleTTL)
						for _, l := range held {
							mustMatch(t, l.release(t.Context()), nil)
						}
					})
				})
			}
		}
	}
}

// A renewal is overdue sooner if the TTL is short. New connections hang too, until the lease has a
// third of its time left.
func TestShortLeaseOutlivesItsConnections(t *testing.T) {
	for _, ttl := range []time.Duration{600 * time.Millisecond, 2 * time.Second} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Link.SetDelay(time.Millisecond)
			client := s.Client(manyConnections)
			fillPools(t, client, 10)
			m := warlock.NewMutex(client, locktest.Key, ttl, silently)
			locktest.Lock(t, m)
			s.Link.Freeze()
			time.Sleep(ttl * 2 / 3)
			s.Link.Silence()
			s.Link.Thaw()
			time.Sleep(2 * ttl)
			locktest.Unlock(t, m)
		})
	}
}

// Each attempt at a renewal times out before it is overdue, while other requests get replies.
func TestLeaseOutlivesItsConnectionsWithAShortReadTimeout(t *testing.T) {
	for _, timeout := range []time.Duration{50 * time.Millisecond, 500 * time.Millisecond} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Link.SetDelay(10 * time.Millisecond)
			client := s.Client(manyConnections, func(o *redis.Options) { o.ReadTimeout = timeout })
			held := staleKinds["Keyed"](t, []redis.UniversalClient{client}, 1)[0]
			fillPools(t, client, 10)
			defer takeConnections(t, client, 10)() // so only the pool for pipelines is stale
			s.Link.Silence()
			other := mutexOf(client)
			for range 100 {
				locktest.LockOnce(t, other)
				time.Sleep(staleTTL / 50)
			}
			mustMatch(t, held.release(t.Context()), nil)
		})
	}
}

// The program's commands and other locks would fill both pools before a request is overdue, and
// keep them full for longer than the leases last.
func TestPromiseLeaseOutlivesABusyClientsConnections(t *testing.T) {
	const ttl = 3 * time.Second
	for _, interval := range []time.Duration{15 * time.Millisecond, 4 * time.Millisecond} {
		redistest.AllowPoolWaits(t)
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Link.SetDelay(5 * time.Millisecond)
			client := s.Client(func(o *redis.Options) { o.PoolSize = 10 })
			var group sync.WaitGroup
			defer group.Wait()
			for i := range 30 {
				m := warlock.NewMutex(client, fmt.Sprint("held:", i), ttl, silently)
				locktest.Lock(t, m)
				defer locktest.Unlock(t, m)
			}
			fillPools(t, client, 10)
			s.Link.Silence()
			for range 10 {
				group.Go(func() { client.Get(t.Context(), "cached") })
			}
			s.WaitIdle()
			for i := range int(time.Second / interval) {
				key := fmt.Sprint(locktest.Prefix, i)
				group.Go(func() {
					mustMatch(t, callWithin(2*time.Second, func(ctx context.Context) error {
						return warlock.Do(ctx, client, key, ttl, noWork, silently)
					}), nil)
				})
				time.Sleep(interval)
			}
			time.Sleep(2 * ttl)
		})
	}
}

// A release waits a second for its first reply, and a few round trips for a new connection.
func TestPromiseReleaseOutlivesItsConnections(t *testing.T) {
	for _, n := range redistest.SampleFirst(1, 20) {
		withStalePools(t, n, func(t *testing.T, servers []*redistest.Server, held []staleLock) {
			var group sync.WaitGroup
			start := time.Now()
			for _, l := range held {
				group.Go(func() {
					if err := l.release(t.Context()); err != nil {
						t.Error(err)
					}
				})
			}
			group.Wait()
			if took := time.Since(start); took > 1500*time.Millisecond {
				t.Errorf("the releases took %v", took)
			}
			time.Sleep(time.Second)
			for _, s := range servers {
				for i := range held {
					if id := s.Get(fmt.Sprint(locktest.Prefix, i)); id != "" {
						t.Fatalf("lock %d is still held by %s", i, id)
					}
				}
			}
		})
	}
}

// Other calls hang on silent connections, and use up the round trips that batches may have
// in flight. They must hold back neither a renewal nor a release.
func TestPromiseHangingCallsDoNotBlockHolders(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(5 * time.Millisecond)
		client := s.Client(func(o *redis.Options) {
			o.PipelinePoolSize, o.ReadTimeout = stalePool, 2*staleTTL
		})
		held := staleKinds["Acquire"](t, []redis.UniversalClient{client}, 2)
		fillPools(t, client, stalePool)
		s.Link.Silence()
		var group sync.WaitGroup
		defer group.Wait()
		for i := range 40 {
			group.Go(func() { // only the request matters
				_, _ = warlock.TryDo(t.Context(), client, fmt.Sprint("other:", i), time.Minute,
					func(context.Context) error { return nil }, silently)
			})
			time.Sleep(15 * time.Millisecond) // so that each has its own batch
		}
		start := time.Now()
		if err := held[0].release(t.Context()); err != nil || time.Since(start) > 1500*time.Millisecond {
			t.Errorf("release: %v after %v", err, time.Since(start))
		}
		time.Sleep(2 * staleTTL)
		mustMatch(t, context.Cause(held[1].ctx), nil)
		mustMatch(t, held[1].release(t.Context()), nil)
	})
}

// The first check begins during the outage, and hangs. The next must not wait for the last attempt.
func TestShortLeaseSurvivesACheckThatHangs(t *testing.T) {
	const ttl = time.Second
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.PoolSize = 2 })
		s.Link.SetDelay(time.Millisecond)
		var group sync.WaitGroup
		for range redis.DefaultPipelinePoolSize {
			pipe := client.Pipeline()
			pipe.Ping(t.Context())
			group.Go(func() { _, _ = pipe.Exec(t.Context()) }) // only opens a connection
		}
		group.Wait()
		m := warlock.NewMutex(client, locktest.Key, ttl, silently)
		locktest.Lock(t, m)
		s.Link.Freeze()
		time.Sleep(ttl * 6 / 10)
		s.Link.Silence()
		s.Link.Thaw()
		time.Sleep(2 * ttl)
		locktest.Unlock(t, m)
	})
}

// A TTL of 30 round trips leaves time to replace the connections.
func TestDistantLeaseOutlivesItsConnections(t *testing.T) {
	for _, roundTrip := range []time.Duration{70 * time.Millisecond, 150 * time.Millisecond} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			ttl := 30 * roundTrip
			s.Link.SetDelay(roundTrip / 2)
			client := s.Client(manyConnections)
			fillPools(t, client, 10)
			m := warlock.NewMutex(client, locktest.Key, ttl, silently)
			m.Lock()
			s.Link.Silence()
			time.Sleep(2 * ttl)
			mustMatch(t, m.UnlockContext(t.Context()), nil)
		})
	}
}

// Frequent checks cannot save a lease that has expired, although its renewals still hang.
func TestExpiredLeaseGetsOneCheckASecond(t *testing.T) {
	const ttl, seconds = 600 * time.Millisecond, 3
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		var dials atomic.Int64
		client.AddHook(countDials(&dials))
		m := warlock.NewMutex(client, locktest.Key, ttl, silently)
		locktest.Lock(t, m)
		s.Link.Freeze()
		time.Sleep(2 * ttl)
		dials.Store(0)
		time.Sleep(seconds * time.Second)
		if n := dials.Load(); n > seconds {
			t.Errorf("%d dials in %d seconds", n, seconds)
		}
		s.Link.Thaw()
		mustMatch(t, m.UnlockContext(t.Context()), warlock.ErrLeaseLost)
	})
}
