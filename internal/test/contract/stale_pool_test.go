package contract_test

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	staleTTL  = 10 * time.Second
	stalePool = 100 // idle connections in each of a client's two pools
)

// staleFaults make the open connections of a Link useless.
var staleFaults = map[string]func(*redistest.Link){
	"silent":  (*redistest.Link).Silence,
	"demoted": (*redistest.Link).Demote,
	"closed":  (*redistest.Link).HangUp,
	"reset":   (*redistest.Link).Reset,
}

// A staleLock is a lock that is held.
type staleLock struct {
	ctx     context.Context
	release func(context.Context) error
}

// A staleKind takes n locks. Only a quorum uses more than the first client.
type staleKind func(t *testing.T, clients []redis.UniversalClient, n int) []staleLock

var silently = warlock.WithLogger(slog.New(slog.DiscardHandler))

var staleKinds = map[string]staleKind{
	"Mutex":        holdEach(locktest.Kinds["Mutex"], 0),
	"RWMutex":      holdEach(locktest.Kinds["RWMutex"], 1),
	"Keyed":        holdEach(locktest.Kinds["Keyed"], 0),
	"Keyed reads":  holdEach(locktest.Kinds["Keyed"], 1),
	"Acquire":      acquireEach(),
	"WithLimit":    acquireEach(warlock.WithLimit(2)),
	"WithReplicas": acquireEach(warlock.WithReplicas(1)),
	"wrapper": func(t *testing.T, clients []redis.UniversalClient, n int) []staleLock {
		return acquireEach()(t, []redis.UniversalClient{new(wrap(clients[0]))}, n)
	},
	"quorum Mutex": func(t *testing.T, clients []redis.UniversalClient, n int) (all []staleLock) {
		for i := range n {
			m := warlock.NewQuorumMutex(clients, fmt.Sprint(locktest.Prefix, i), staleTTL,
				warlock.QuorumPersistent(), silently)
			all = append(all, staleLock{locktest.Lock(t, m).Context(), m.UnlockContext})
		}
		return all
	},
	"quorum Keyed": func(t *testing.T, clients []redis.UniversalClient, n int) (all []staleLock) {
		k := warlock.NewQuorumKeyed(clients, locktest.Prefix, staleTTL,
			warlock.QuorumPersistent(), silently)
		for i := range n {
			f := locktest.KeyedWriteLocker(k, fmt.Sprint(i))
			all = append(all, staleLock{locktest.MustLock(t, f).Context(), f.UnlockContext})
		}
		return all
	},
}

// holdEach locks the write side (0) or the read side (1) of n IDs.
func holdEach(kind locktest.Kind, side int) staleKind {
	return func(t *testing.T, clients []redis.UniversalClient, n int) (all []staleLock) {
		p := kind(clients[0], staleTTL, silently)
		for i := range n {
			writes, reads := p.Lock(fmt.Sprint(i))
			f := []locktest.Locker{writes, reads}[side]
			all = append(all, staleLock{locktest.MustLock(t, f).Context(), f.UnlockContext})
		}
		return all
	}
}

func acquireEach(opts ...warlock.Option) staleKind {
	return func(t *testing.T, clients []redis.UniversalClient, n int) (all []staleLock) {
		for i := range n {
			l, err := warlock.Acquire(t.Context(), clients[0], fmt.Sprint(locktest.Prefix, i),
				staleTTL, append(opts, silently)...)
			mustMatch(t, err, nil)
			all = append(all, staleLock{l.Context(), l.Release})
		}
		return all
	}
}

// manyConnections makes room for stalePool connections. Their default buffers, of up to 256 kB
// each, would take most of a test's time.
func manyConnections(o *redis.Options) {
	o.PipelinePoolSize = stalePool
	o.ReadBufferSize, o.WriteBufferSize = 1024, 8192
	o.PipelineReadBufferSize, o.PipelineWriteBufferSize = 1024, 8192
}

// fillPools leaves n idle connections in both pools of client. Replies must take time.
func fillPools(t *testing.T, client redis.UniversalClient, n uint32) {
	var group sync.WaitGroup
	for range n {
		group.Go(func() { client.Ping(t.Context()) })
		group.Go(func() {
			pipe := client.Pipeline()
			pipe.Ping(t.Context())
			_, _ = pipe.Exec(t.Context()) // the pool is checked below
		})
	}
	group.Wait()
	if s := client.PoolStats(); s.IdleConns != n || s.PipelineStats.IdleConns != n {
		t.Fatalf("the pools have %d and %d idle connections", s.IdleConns, s.PipelineStats.IdleConns)
	}
}

// staleServers returns s, and two more servers if the kind of lock is a quorum's, with a client for
// each. They are 10 ms away.
func staleServers(
	t *testing.T, s *redistest.Server, kind string, options ...func(*redis.Options),
) (servers []*redistest.Server, clients []redis.UniversalClient) {
	servers = []*redistest.Server{s}
	for len(servers) < 3 && strings.HasPrefix(kind, "quorum") {
		servers = append(servers, redistest.StartInBubble(t))
	}
	for _, s := range servers {
		s.Link.SetReplicas(1)
		s.Link.SetDelay(5 * time.Millisecond)
		clients = append(clients, s.Client(options...))
	}
	return servers, clients
}

// takeConnections checks n connections out of client's main pool, until release is called.
func takeConnections(t *testing.T, client *redis.Client, n int) (release func()) {
	var releases []func()
	for range n {
		releases = append(releases, takeConnection(t, client))
	}
	return func() {
		for _, release := range releases {
			release()
		}
	}
}

// silenceAndAdd silences client's connections, and adds n to its main pool that work. Commands
// get the silent ones first, unless healthyFirst is set.
func silenceAndAdd(
	t *testing.T, s *redistest.Server, client *redis.Client, n int, healthyFirst bool,
) {
	silent := takeConnections(t, client, int(client.PoolStats().IdleConns))
	s.Link.Silence()
	healthy := takeConnections(t, client, n)
	if healthyFirst { // the pool is a stack
		silent, healthy = healthy, silent
	}
	healthy()
	silent()
}

// withStalePools runs test for every kind of lock and every fault, with n locks held. All
// connections have just become stale. Redis is 10 ms away, and dials are as slow as with TLS.
func withStalePools(t *testing.T, n int, test func(*testing.T, []*redistest.Server, []staleLock)) {
	idle := uint32(stalePool)
	if !redistest.Long() {
		idle = uint32(n) + 5
	}
	for name, kind := range staleKinds {
		for faultName, fault := range staleFaults {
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
	for _, n := range []int{1, 2, 20} {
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
		for _, fifo := range []bool{false, true} {
			for name, fault := range staleFaults {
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

// Connections to a demoted master keep coming back to the pool while the program dials new ones.
// That is no sign that new connections are read-only.
func TestCallsSkipDemotedConnectionsWhileTheProgramDials(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(5 * time.Millisecond)
		client := s.Client(manyConnections, locktest.NoRetries)
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		fillPools(t, client, 10)
		s.Link.Demote()
		for i := range 10 { // each needs a connection of its own
			time.AfterFunc(time.Duration(15+i)*time.Millisecond, func() {
				for range 2 {
					go client.Pipelined(t.Context(), func(p redis.Pipeliner) error {
						return p.Ping(t.Context()).Err()
					})
				}
			})
		}
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), nil)
		locktest.Unlock(t, m)
	})
}

// A release waits a second for its first reply, and a few round trips for a new connection.
func TestPromiseReleaseOutlivesItsConnections(t *testing.T) {
	for _, n := range []int{1, 20} {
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

// The program keeps all its connections busy with reads, which a demoted master answers.
func TestLeaseOutlivesBusyDemotedConnections(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(5 * time.Millisecond)
		client := s.Client()
		l := staleKinds["Mutex"](t, []redis.UniversalClient{client}, 1)[0]
		var group sync.WaitGroup
		for i := range stalePool {
			group.Go(func() {
				for time.Sleep(time.Duration(i) * 10 * time.Millisecond); l.ctx.Err() == nil; {
					client.Do(t.Context(), "wait", 1, 900)
					time.Sleep(100 * time.Millisecond)
				}
			})
		}
		s.Link.SetReplicas(0) // so that WAIT is a slow read
		time.Sleep(2 * time.Second)
		s.Link.Demote()
		time.Sleep(2 * staleTTL)
		mustMatch(t, l.release(t.Context()), nil)
		group.Wait()
	})
}

// One lost reply is no reason to discard the program's connections.
func TestOneFailureKeepsIdleConnections(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client(manyConnections)
		l := staleKinds["Mutex"](t, []redis.UniversalClient{client}, 1)[0]
		fillPools(t, client, stalePool)
		for range 3 {
			s.Link.FailNext(1, redistest.Unanswered)
			time.Sleep(staleTTL)
		}
		s.Link.FailNext(1, redistest.Disconnected)
		mustMatch(t, l.release(t.Context()), nil)
		time.Sleep(staleTTL)
		if idle := client.PoolStats().IdleConns; idle != stalePool-4 {
			t.Errorf("%d of %d connections are left, want all but 4", idle, stalePool)
		}
	})
}

// Idle connections in a pool that a command does not use are no reason to repeat it.
func TestReadOnlyServerGetsARequestTwice(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client(locktest.NoRetries, manyConnections)
		scripts := redistest.CountScripts(client)
		m := warlock.NewMutex(client, locktest.Key, staleTTL)
		locktest.LockOnce(t, m)
		fillPools(t, client, stalePool)
		for _, want := range []int64{stalePool + 1, 2} {
			s.Link.Demote()
			scripts.Store(0)
			if want == 2 { // new connections are read-only too
				s.Link.DemoteForGood()
			}
			if locked, _ := m.TryLockContext(t.Context()); scripts.Load() != want || locked != (want > 2) {
				t.Errorf("TryLock = %v after %d requests, want %d", locked, scripts.Load(), want)
			} else if locked {
				m.Unlock()
			}
		}
	})
}

// An outage that new connections do not end is no flood. Each lease makes 4 attempts to renew.
// A read-only server gets each twice, or four times if it is first merged with others.
func TestOutageIsNoFlood(t *testing.T) {
	const attempts = 4
	locks := 10_000
	if !redistest.Long() {
		locks = 500
	}
	for name, c := range map[string]struct {
		outage   func(*redistest.Link)
		requests int // at most, for each attempt
	}{
		"frozen":    {(*redistest.Link).Freeze, 1},
		"read-only": {(*redistest.Link).DemoteForGood, 4},
	} {
		for _, kind := range []string{"Mutex", "Keyed"} {
			t.Run(name+", "+kind, func(t *testing.T) {
				redistest.AllowPoolWaits(t)
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					client := s.Client(locktest.NoRetries, func(o *redis.Options) { o.PoolSize = stalePool })
					requests := countRenewals(client)
					held := staleKinds[kind](t, []redis.UniversalClient{client}, locks)
					requests.Store(0)
					c.outage(s.Link)
					before, most := runtime.NumGoroutine(), 0
					for range 4 * staleTTL / time.Second {
						time.Sleep(time.Second / 2)
						s.WaitIdle()
						most = max(most, runtime.NumGoroutine()-before)
					}
					t.Logf("%d renewals, %d goroutines", requests.Load(), most)
					if most > attempts*locks {
						t.Errorf("the renewals took %d goroutines, want at most %d", most, attempts*locks)
					}
					mustMatch(t, context.Cause(held[locks-1].ctx), warlock.ErrLeaseLost)
					if n, limit := requests.Load(), int64(c.requests*attempts*locks); n > limit {
						t.Errorf("%d renewals were sent, want at most %d", n, limit)
					}
					s.Link.Down()
				})
			})
		}
	}
}

// countRenewals counts the renewals that client is asked to send, including merged ones.
func countRenewals(client *redis.Client) *atomic.Int64 {
	n := new(atomic.Int64)
	count := func(cmds ...redis.Cmder) {
		for _, cmd := range cmds {
			if redistest.IsScript(cmd) {
				n.Add(int64(max(1, redistest.MergedRequests(cmd))))
			}
		}
	}
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			count(cmd)
			return next(ctx, cmd)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			count(cmds...)
			return next(ctx, cmds)
		},
	})
	return n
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

// operations.md recommends a TTL of at least 30 round trips.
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
