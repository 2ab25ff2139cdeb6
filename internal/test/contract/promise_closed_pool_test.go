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

// These tests close pooled connections without the client's knowledge, as an idle timeout does
// under TLS. That is routine, so a program must notice nothing.

var closingFaults = map[string]func(*redistest.Link){
	"closed": (*redistest.Link).HangUp,
	"reset":  (*redistest.Link).Reset,
}

// idleClient returns a client with go-redis's defaults for one CPU, whose pools are full. Redis is
// 10 ms away.
func idleClient(t *testing.T, s *redistest.Server, change ...func(*redis.Options)) *redis.Client {
	s.Link.SetReplicas(1)
	s.Link.SetDelay(5 * time.Millisecond)
	s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
	client := s.Client(append(change, func(o *redis.Options) { o.PoolSize = idlePool })...)
	refillPools(t, client)
	return client
}

const (
	idlePool  = redis.DefaultPipelinePoolSize
	lostSends = 5 // how often a request is sent if it keeps losing its connection
)

// refillPools is like fillPools for a client that may have closed connections, or MinIdleConns. It
// leaves more connections in each pool than a request could use up by being repeated.
func refillPools(t *testing.T, client redis.UniversalClient) {
	ping := func(p redis.Pipeliner) error { return p.Ping(t.Context()).Err() }
	for range 2 { // the first round may fail
		for range idlePool {
			go client.Ping(t.Context())
			go client.Pipelined(t.Context(), ping)
		}
		time.Sleep(300 * time.Millisecond)
	}
	if s := client.PoolStats(); min(s.IdleConns, s.PipelineStats.IdleConns) <= lostSends {
		t.Fatalf("the pools have %d and %d idle connections", s.IdleConns, s.PipelineStats.IdleConns)
	}
}

// An idleCall runs work under a lock.
type idleCall func(context.Context, *redis.Client, contextCall, warlock.Option) error

var idleCalls = map[string]idleCall{
	"Mutex": func(ctx context.Context, c *redis.Client, f contextCall, o warlock.Option) error {
		return warlock.NewMutex(c, locktest.Key, staleTTL, o).Do(ctx, f)
	},
	"try": func(ctx context.Context, c *redis.Client, f contextCall, o warlock.Option) error {
		m := warlock.NewMutex(c, locktest.Key, staleTTL, o)
		if !m.TryLock() {
			return errors.New("TryLock has failed")
		}
		return errors.Join(f(ctx), m.UnlockContext(ctx))
	},
	"Keyed": func(ctx context.Context, c *redis.Client, f contextCall, o warlock.Option) error {
		return warlock.NewKeyed(c, locktest.Prefix, staleTTL, o).Do(ctx, "a", f)
	},
	"DoAll": func(ctx context.Context, c *redis.Client, f contextCall, o warlock.Option) error {
		return warlock.NewKeyed(c, locktest.Prefix, staleTTL, o).DoAll(ctx, []string{"a", "b"}, f)
	},
	"limit": func(ctx context.Context, c *redis.Client, f contextCall, o warlock.Option) error {
		return warlock.Do(ctx, c, locktest.Key, staleTTL, f, o, warlock.WithLimit(2))
	},
	"WAIT": func(ctx context.Context, c *redis.Client, f contextCall, o warlock.Option) error {
		return warlock.Do(ctx, c, locktest.Key, staleTTL, f, o, warlock.WithReplicas(1))
	},
}

// The connections are closed before the acquisition, before a renewal, and before the release.
func TestPromiseIdleTimeoutGoesUnnoticed(t *testing.T) {
	clients := map[string]struct {
		option func(*redis.Options)
		hooked bool
	}{
		"default":      {option: func(*redis.Options) {}},
		"hook":         {option: func(*redis.Options) {}, hooked: true},
		"no retries":   {option: locktest.NoRetries},
		"FIFO":         {option: func(o *redis.Options) { o.PoolFIFO = true }},
		"MinIdleConns": {option: func(o *redis.Options) { o.MinIdleConns = idlePool / 2 }},
	}
	for clientName, c := range clients {
		for faultName, fault := range redistest.SampleFor(clientName, clients, closingFaults) {
			for name, call := range redistest.SampleFor(clientName, clients, idleCalls) {
				t.Run(clientName+"/"+faultName+"/"+name, func(t *testing.T) {
					redistest.AllowPoolWaits(t)
					redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
						client := idleClient(t, s, c.option)
						if c.hooked {
							client.AddHook(redistest.Hook{})
						}
						callThrough(t, client, call, func() {
							refillPools(t, client)
							fault(s.Link)
						})
					})
				})
			}
		}
	}
}

// callThrough makes call twice, because a client's first request takes another path. It calls
// fault before each step.
func callThrough(t *testing.T, client *redis.Client, call idleCall, fault func()) {
	var log redistest.Log
	for range 2 {
		fault()
		mustMatch(t, call(t.Context(), client, func(context.Context) error {
			fault()
			time.Sleep(staleTTL)
			fault()
			return nil
		}, warlock.WithLogger(log.Logger())), nil)
		time.Sleep(staleTTL)
	}
	if log.String() != "" {
		t.Errorf("logged:\n%s", &log)
	}
}

func TestQuorumThroughAnIdleTimeout(t *testing.T) {
	for name, fault := range closingFaults {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				servers, clients := staleServers(t, s, "quorum", locktest.NoRetries)
				var log redistest.Log
				m := warlock.NewQuorumMutex(clients, locktest.Key, staleTTL,
					warlock.QuorumPersistent(), warlock.WithLogger(log.Logger()))
				try := tryLockErr(m.TryLockContext)
				for _, call := range []contextCall{try, m.UnlockContext, try, m.UnlockContext} {
					for i, s := range servers {
						refillPools(t, clients[i])
						s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
						fault(s.Link)
					}
					mustMatch(t, call(t.Context()), nil)
					time.Sleep(2 * time.Second)
				}
				if log.String() != "" {
					t.Errorf("logged:\n%s", &log)
				}
			})
		})
	}
}

func TestListAfterAnIdleTimeout(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := idleClient(t, s)
		m := mutexOf(client)
		locktest.Lock(t, m)
		s.Link.HangUp()
		found := 0
		for _, err := range warlock.List(t.Context(), client, "") {
			mustMatch(t, err, nil)
			found++
		}
		if found != 1 {
			t.Errorf("found %d locks, want 1", found)
		}
		locktest.Unlock(t, m)
	})
}

// However many connections are closed, a try takes about as long as the program's first command
// would on a new client, and a circuit breaker sees two failures.
func TestClosedConnectionsCostOneDial(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := idleClient(t, s)
		start := time.Now()
		s.Client().Ping(t.Context())
		want := time.Since(start)
		var failures, dials atomic.Int64
		client.AddHook(countErrors(&failures))
		client.AddHook(countDials(&dials))
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		s.Link.HangUp()
		locktest.Begin(t, tryLockErr(m.TryLockContext)).SucceedsAfter(want, want+time.Millisecond)
		locktest.Unlock(t, m)
		time.Sleep(staleTTL)
		if failures.Load() != 2 || dials.Load() != 1 {
			t.Errorf("hooks saw %d errors and %d dials, want 2 and 1", failures.Load(), dials.Load())
		}
	})
}

// The program keeps the main pool in use, so only the connections for pipelines time out.
func TestClosedPoolLeavesTheOtherAlone(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := idleClient(t, s)
		s.Link.HangUp()
		held := staleKinds["Keyed"](t, []redis.UniversalClient{client}, 1)[0]
		takeConnections(t, client, idlePool)()
		before := client.PoolStats()
		time.Sleep(2 * staleTTL)
		if uses := client.PoolStats().Hits - before.Hits; uses > 0 {
			t.Errorf("the main pool was used %d times", uses)
		}
		mustMatch(t, held.release(t.Context()), nil)
	})
}

// A proxy accepts connections although its server is down, and closes each at the first script.
func TestServerThatClosesEveryConnectionIsNoFlood(t *testing.T) {
	const calls, seconds = 300, 3
	const limit = calls + seconds*lostSends // each second has one call's resends, and one check
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(locktest.NoRetries)
		scripts := redistest.CountScripts(client)
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		scripts.Store(0)
		s.Link.InjectFaults(func(int) redistest.Fault { return redistest.Disconnected })
		for range calls {
			_, err := warlock.Inspect(t.Context(), client, locktest.Key)
			mustMatch(t, err, warlock.ErrUnavailable)
			time.Sleep(seconds * time.Second / calls)
		}
		if n := scripts.Load(); n > limit {
			t.Errorf("%d scripts were sent, want at most %d", n, limit)
		}
	})
}

// Maintenance closes all connections again and again, also while requests are in flight.
func TestBusyClientThroughClosedConnections(t *testing.T) {
	redistest.SkipUnlessAllCases(t)
	for name, fault := range closingFaults {
		t.Run(name, func(t *testing.T) {
			redistest.AllowPoolWaits(t)
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				var log redistest.Log
				k := warlock.NewKeyed(idleClient(t, s), locktest.Prefix, staleTTL,
					warlock.WithLogger(log.Logger()))
				var group sync.WaitGroup
				for i := range 600 {
					if i%150 == 0 {
						fault(s.Link)
					}
					group.Go(func() {
						if ran, err := k.TryDo(t.Context(), fmt.Sprint(i), noWork); !ran || err != nil {
							t.Errorf("try %d: %v, %v", i, ran, err)
						}
					})
					time.Sleep(2 * time.Millisecond)
				}
				group.Wait()
				if log.String() != "" {
					t.Errorf("logged:\n%s", &log)
				}
			})
		})
	}
}

// The request has taken the lock, and its copy finds no connection. The ID must still be released.
func TestLostRequestThatCannotBeResent(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(locktest.NoRetries)
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		client.AddHook(refuseDials(time.Second))
		s.Link.FailNext(1, redistest.Disconnected)
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), warlock.ErrUnavailable)
		if s.Get(locktest.Key) == "" {
			t.Fatal("the request has not run")
		}
		redistest.Within(t, 2*time.Second, keyIsGone(s), "the ID is released")
	})
}

// A circuit breaker's refusal is no reply either, but says nothing about the connections.
func TestRefusalByAHookIsNotResent(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := idleClient(t, s, locktest.NoRetries)
		locktest.LockOnce(t, mutexOf(client))
		var commands atomic.Int64
		client.AddHook(around(func(func() error) error {
			commands.Add(1)
			return errors.New("the circuit breaker is open")
		}))
		_, err := warlock.Inspect(t.Context(), client, locktest.Key)
		mustMatch(t, err, warlock.ErrUnavailable)
		time.Sleep(staleTTL)
		if n := commands.Load(); n != 1 {
			t.Errorf("the hook saw %d commands, want 1", n)
		}
	})
}

// A renewal hangs in the pool for pipelines, so the healthy main pool is swept too.
func TestSweepKeepsTheClientSideCache(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) {
			o.ClientSideCacheConfig = &redis.ClientSideCacheConfig{MaxEntries: 100}
		})
		s.Do("SET", "cached", "value")
		s.Link.SetDelay(time.Millisecond)
		s.Link.SetReplicas(1)
		held := staleKinds["WithReplicas"](t, []redis.UniversalClient{client}, 1)[0]
		s.Link.Silence()
		mustMatch(t, client.Get(t.Context(), "cached").Err(), nil)
		time.Sleep(staleTTL)
		start := time.Now()
		if err := client.Get(t.Context(), "cached").Err(); err != nil || time.Since(start) > 0 {
			t.Errorf("GET: %v after %v, want the cached value", err, time.Since(start))
		}
		mustMatch(t, held.release(t.Context()), nil)
	})
}

// An AutoPipeliner sends even single commands through the pool for pipelines.
func TestAutoPipelinerAfterAnIdleTimeout(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		auto, err := idleClient(t, s).AutoPipeline()
		mustMatch(t, err, nil)
		defer auto.Close()
		m := warlock.NewMutex(auto, locktest.Key, staleTTL)
		locktest.LockOnce(t, m)
		s.Link.HangUp()
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), nil)
		locktest.Unlock(t, m)
	})
}

// A try returns from go-redis only after another call has noticed its discarded connection.
func TestDisconnectThatAnotherCallNoticesFirst(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(locktest.NoRetries)
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		var overtaken atomic.Bool
		client.AddHook(around(func(send func() error) error {
			err := send()
			if isFailure(err) && !overtaken.Swap(true) {
				_, other := warlock.Inspect(t.Context(), client, locktest.Key)
				mustMatch(t, other, nil)
				time.Sleep(time.Millisecond)
			}
			return err
		}))
		s.Link.FailNext(2, redistest.Disconnected)
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), nil)
		locktest.Unlock(t, m)
	})
}

// The release has run. Whatever becomes of its copy, the next one must not report a lost lease.
func TestReleaseWhoseCopyFindsNoConnection(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		locktest.Lock(t, m)
		var sent atomic.Bool
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if redistest.IsScript(cmd) && sent.Swap(true) {
					return redis.ErrPoolExhausted // pipelines still work
				}
				return next(ctx, cmd)
			},
		})
		s.Link.FailNext(1, redistest.Disconnected)
		mustMatch(t, m.UnlockContext(t.Context()), nil)
	})
}

// A failing master closes one connection, and then answers nothing. The call must not wait once
// for a PING and once for its copy, because only its failure makes a client look for a new master.
func TestDisconnectBeforeAFreezeCostsOneTimeout(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := idleClient(t, s, locktest.NoRetries)
		s.Link.SetDelay(0)
		s.Link.FailNext(1, redistest.Disconnected)
		client.AddHook(around(func(send func() error) error {
			defer s.Link.Freeze()
			return send()
		}))
		start := time.Now()
		_, err := warlock.Inspect(t.Context(), client, locktest.Key)
		mustMatch(t, err, warlock.ErrUnavailable)
		if took, want := time.Since(start), client.Options().ReadTimeout; took != want {
			t.Errorf("the call took %v, want %v", took, want)
		}
	})
}

// A command that has to dial after a closed connection ends with the call's context.
func TestRepeatedScanEndsWithItsContext(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := idleClient(t, s, locktest.NoRetries)
		s.Link.SetDialRoundTrips(1000)
		time.AfterFunc(time.Millisecond, func() { // go-redis sees that the idle ones are closed
			s.Link.Down()
			s.Link.Up()
		})
		start := time.Now()
		var last error
		for _, err := range warlock.List(canceledIn(t, time.Second), client, "") {
			last = err
		}
		mustMatch(t, last, context.Canceled)
		if took := time.Since(start); took != time.Second {
			t.Errorf("the call took %v, want 1s", took)
		}
	})
}
