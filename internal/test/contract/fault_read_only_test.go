package contract_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// trialInterval is how often a server that is read-only gets each script.
const trialInterval = 100 * time.Millisecond

// However many calls a read-only server rejects, they cost a bounded number of connections.
func TestReadOnlyServerCausesNoReconnectStorm(t *testing.T) {
	const minIdle, seconds = 20, 3
	for _, calls := range []int{10, 1000} { // each second
		t.Run(fmt.Sprint(calls), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				s.Link.SetDelay(time.Millisecond)
				client := s.Client(manyConnections, func(o *redis.Options) { o.MinIdleConns = minIdle })
				locktest.LockOnce(t, mutexOf(client))
				var dials atomic.Int64
				client.AddHook(countDials(&dials))
				s.Link.DemoteForGood()
				var group sync.WaitGroup
				for i := range calls * seconds {
					m := warlock.NewMutex(client, fmt.Sprint(locktest.Prefix, i), staleTTL)
					group.Go(func() {
						_, err := m.TryLockContext(t.Context())
						mustMatch(t, err, warlock.ErrUnavailable)
						locktest.Contains(t, err.Error(), "READONLY")
					})
					time.Sleep(time.Second / time.Duration(calls))
				}
				group.Wait()
				// The pool once a second, ten further tries, and the calls before the first has failed.
				if n, limit := dials.Load(), int64(seconds*(minIdle+20)+200*calls/1000); n > limit {
					t.Errorf("%d dials, want at most %d", n, limit)
				}
			})
		})
	}
}

// Calls wait for the next trial, and share its outcome. Scripts that only read are not held back.
func TestReadOnlyServerThatRecovers(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		scripts := redistest.CountScripts(client)
		locktest.LockOnce(t, mutexOf(client))
		tryAll := func(want error, after time.Duration) {
			var group sync.WaitGroup
			for i := range 10 {
				m := warlock.NewMutex(client, fmt.Sprint(locktest.Prefix, i), staleTTL)
				group.Go(func() {
					began := time.Now()
					locked, err := m.TryLockContext(t.Context())
					mustMatch(t, err, want)
					if took := time.Since(began); took != after {
						t.Errorf("TryLockContext took %v, want %v", took, after)
					}
					if locked {
						m.Unlock()
					}
				})
			}
			group.Wait()
		}
		s.Link.DemoteForGood()
		try := tryLockErr(mutexOf(client).TryLockContext)
		mustMatch(t, returnsAfter(t.Context(), t, trialInterval, try), warlock.ErrUnavailable)
		scripts.Store(0)
		tryAll(warlock.ErrUnavailable, trialInterval)
		if n := scripts.Load(); n > 2 { // the trial may be repeated
			t.Errorf("%d requests were sent", n)
		}
		s.Link.Promote()
		locktest.Inspect(t, client, locktest.Key)
		tryAll(nil, trialInterval)
		tryAll(nil, 0)
	})
}

// Callers that give up before the next trial neither delay it nor hide the server's error.
func TestImpatientCallsOnAReadOnlyServer(t *testing.T) {
	const patience = trialInterval / 3
	for name, newContext := range map[string]func(*testing.T, time.Duration) context.Context{
		"deadline": deadlineIn, "canceled": canceledIn,
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				locktest.LockOnce(t, mutexOf(client))
				s.Link.DemoteForGood()
				promoted := time.Now().Add(time.Second)
				time.AfterFunc(time.Second, s.Link.Promote)
				for time.Since(promoted) <= trialInterval+patience {
					err := mutexOf(client).Do(newContext(t, patience), noWork)
					if err == nil {
						return
					}
					locktest.Contains(t, err.Error(), "READONLY")
				}
				t.Error("calls fail although the server has recovered")
			})
		})
	}
}

// No request has noticed the recovery yet. Calls with little time do not wait for a trial.
func TestHurriedCallsAfterAQuietRecovery(t *testing.T) {
	const roundTrip = 30 * time.Millisecond
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		locktest.LockOnce(t, mutexOf(client))
		s.Link.DemoteForGood()
		mustMatch(t, tryLockErr(mutexOf(client).TryLockContext)(t.Context()), warlock.ErrUnavailable)
		s.Link.Promote()
		takeConnections(t, client, 5)()
		s.Link.SetDelay(roundTrip / 2)
		time.Sleep(2 * trialInterval)
		var group sync.WaitGroup
		for i := range 5 {
			m := warlock.NewMutex(client, fmt.Sprint(locktest.Prefix, i), staleTTL)
			group.Go(func() { mustMatch(t, m.Do(deadlineIn(t, roundTrip*3/2), noWork), nil) })
		}
		group.Wait()
	})
}

// The program has filled its pool with connections to the read-only server, and then the name moves
// to a master. Each call with little time gets past one of them.
func TestHurriedCallsAfterAFailover(t *testing.T) {
	const calls = 10
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		client.AddHook(around(func(send func() error) error {
			defer time.Sleep(time.Millisecond) // all connections close before any call goes on
			return send()
		}))
		locktest.LockOnce(t, mutexOf(client))
		s.Link.DemoteForGood()
		mustMatch(t, tryLockErr(mutexOf(client).TryLockContext)(t.Context()), warlock.ErrUnavailable)
		takeConnections(t, client, calls)()
		s.Link.Promote()
		s.Link.Demote() // the connections that are open
		s.Link.SetDelay(time.Millisecond)
		time.Sleep(2 * time.Second)
		var group sync.WaitGroup
		for i := range calls {
			m := warlock.NewMutex(client, fmt.Sprint(locktest.Prefix, i), staleTTL)
			group.Go(func() {
				mustMatch(t, tryLockErr(m.TryLockContext)(deadlineIn(t, trialInterval)), nil)
				locktest.Unlock(t, m)
			})
		}
		group.Wait()
	})
}

// Calls with little time arrive in bursts, each after the last rejection has become old.
func TestHurriedCallsCauseNoReconnectStorm(t *testing.T) {
	const bursts = 8
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client()
		locktest.LockOnce(t, mutexOf(client))
		s.Link.DemoteForGood()
		mustMatch(t, tryLockErr(mutexOf(client).TryLockContext)(t.Context()), warlock.ErrUnavailable)
		var dials atomic.Int64
		client.AddHook(countDials(&dials))
		for range bursts {
			time.Sleep(3 * trialInterval)
			var group sync.WaitGroup
			for i := range 50 {
				try := tryLockErr(warlock.NewMutex(client, fmt.Sprint(i), staleTTL).TryLockContext)
				group.Go(func() {
					mustMatch(t, try(deadlineIn(t, trialInterval)), warlock.ErrUnavailable)
				})
			}
			group.Wait()
		}
		if n := dials.Load(); n > 3*bursts { // a trial, and at most two extra requests
			t.Errorf("%d dials for %d bursts", n, bursts)
		}
	})
}

// A call that is canceled while it waits for a trial does not fail one that shares its request.
func TestCanceledCallOnARecoveredServer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := mutexOf(s.Client())
		try := tryLockErr(m.TryLockContext)
		locktest.LockOnce(t, m)
		s.Link.DemoteForGood()
		mustMatch(t, try(t.Context()), warlock.ErrUnavailable)
		s.Link.Promote()
		first := goCall(canceledIn(t, trialInterval/2), m.LockContext)
		time.Sleep(trialInterval / 4)
		mustMatch(t, try(t.Context()), nil)
		mustMatch(t, <-first, context.Canceled)
		locktest.Unlock(t, m)
	})
}

// The other two servers disagree, so the refusal depends on the one that is read-only. If it has
// been so from the start, the quorum has yet to read its epoch.
func TestQuorumDoesNotWaitForAReadOnlyServer(t *testing.T) {
	for _, fromStart := range []bool{false, true} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			servers, clients := staleServers(t, s, "quorum")
			for _, s := range servers {
				s.Link.SetDelay(0)
			}
			if fromStart {
				s.Link.DemoteForGood()
			}
			m := warlock.NewQuorumMutex(clients, locktest.Key, staleTTL, silently)
			locktest.LockOnce(t, m)
			time.Sleep(time.Second)
			s.Link.DemoteForGood()
			servers[1].Do("SET", locktest.Key, "another:1")
			for range 10 {
				began := time.Now()
				if m.TryLock() || time.Since(began) > trialInterval/2 {
					t.Fatalf("TryLock has succeeded or waited: it took %v", time.Since(began))
				}
			}
		})
	}
}

// Renewals that are due together share a trial, in every round after the first. None fails for an
// error that is older than itself, so a short lease still has its attempts.
func TestLeasesOnAReadOnlyServer(t *testing.T) {
	const leases, ttl = 50, 6 * time.Second
	const firstAttempt, attemptInterval = ttl / 3, ttl / 6
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(locktest.NoRetries, func(o *redis.Options) { o.PoolSize = 2 * leases })
		redistest.FillPools(t, client, leases, 0) // or the renewals would share a pipeline
		for i := range leases {
			m := warlock.NewMutex(client, fmt.Sprint(locktest.Prefix, i), ttl, silently)
			locktest.Lock(t, m)
			defer locktest.Unlock(t, m)
		}
		time.Sleep(firstAttempt + trialInterval) // a first renewal loads the script
		s.Link.DemoteForGood()
		time.Sleep(firstAttempt + attemptInterval/2)
		redistest.FillPools(t, client, 0, 1) // one idle connection must not make them queue for it
		renewals := countRenewals(client)
		time.Sleep(2 * attemptInterval)
		if n := renewals.Load(); n > 8 { // two rounds, of two trials that may be repeated
			t.Errorf("%d renewals were sent", n)
		}
		s.Link.Promote()
		time.Sleep(ttl)
	})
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

// However many connections are read-only, a request is sent twice, and once more after a sweep or
// as a trial.
func TestReadOnlyConnectionsCostThreeRequests(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client(locktest.NoRetries, manyConnections)
		var scripts atomic.Int64
		client.AddHook(redistest.Counting(&scripts))
		client.AddHook(redistest.Hook{
			Pipeline: func(
				ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook,
			) error {
				if redistest.LockArgs(cmds[0]) != nil {
					scripts.Add(1)
				}
				return next(ctx, cmds)
			},
		})
		m := warlock.NewMutex(client, locktest.Key, staleTTL)
		locktest.LockOnce(t, m)
		fillPools(t, client, stalePool)
		for _, c := range []struct {
			demote func()
			locks  bool
		}{{s.Link.Demote, true}, {s.Link.DemoteForGood, false}} {
			time.Sleep(time.Second)
			c.demote()
			scripts.Store(0)
			if locked := m.TryLock(); scripts.Load() != 3 || locked != c.locks {
				t.Errorf("TryLock = %v after %d requests, want 3", locked, scripts.Load())
			} else if locked {
				m.Unlock()
			}
		}
	})
}

// The rejections were the server's, so calls need not wait for a sweep of the pool.
func TestRecoveredServerCostsNoSweep(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client(manyConnections)
		m := mutexOf(client)
		try := tryLockErr(m.TryLockContext)
		locktest.LockOnce(t, m)
		fillPools(t, client, stalePool)
		s.Link.DemoteForGood()
		mustMatch(t, try(t.Context()), warlock.ErrUnavailable)
		s.Link.Promote()
		fillPools(t, client, stalePool)
		before := client.PoolStats().Hits
		mustMatch(t, try(t.Context()), nil)
		if uses := client.PoolStats().Hits - before; uses > 1 {
			t.Errorf("the call has used %d connections", uses)
		}
		locktest.Unlock(t, m)
	})
}

// tryFreeKeys tries n new locks at once, and returns how many have failed.
func tryFreeKeys(t *testing.T, client *redis.Client, n int, patience time.Duration) int64 {
	var failed atomic.Int64
	var group sync.WaitGroup
	for i := range n {
		m := warlock.NewMutex(client, fmt.Sprint(locktest.Prefix, i), staleTTL)
		group.Go(func() {
			if locked, _ := m.TryLockContext(deadlineIn(t, patience)); locked {
				m.Unlock()
			} else {
				failed.Add(1)
			}
		})
	}
	group.Wait()
	return failed.Load()
}

// A few connections lead to a former master. The others work, but dials hang.
func TestReadOnlyConnectionsCostNoWaitForADial(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(5 * time.Millisecond)
		client := s.Client(manyConnections)
		locktest.LockOnce(t, mutexOf(client))
		release := takeConnections(t, client, 5)
		s.Link.Demote()
		takeConnections(t, client, 5)()
		release() // the pool is a stack
		s.Link.SetDialRoundTrips(300)
		if tryFreeKeys(t, client, 1, 100*time.Millisecond) > 0 {
			t.Error("the call has failed")
		}
		time.Sleep(time.Minute)
	})
}

// The name has moved to a replica. A connection to the master comes back to the pool only after the
// client has found that out.
func TestOpenConnectionToTheMasterIsStillUsed(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		replica := new(redistest.Link)
		replica.DemoteForGood()
		t.Cleanup(replica.Down)
		var moved atomic.Bool
		client := s.Client(func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if moved.Load() {
					return replica.Dialer(s.Dial)(ctx, network, addr)
				}
				return s.Dial(ctx, network, addr)
			}
		})
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		release := takeConnections(t, client, 1)
		moved.Store(true)
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), warlock.ErrUnavailable)
		release()
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), nil)
		locktest.Unlock(t, m)
	})
}

// The program's reads keep returning connections to a demoted master, which a sweep has missed.
func TestTryGetsPastBusyDemotedConnections(t *testing.T) {
	const readers = 30
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(5 * time.Millisecond)
		client := s.Client(manyConnections)
		locktest.LockOnce(t, mutexOf(client))
		var returns []func()
		for range readers {
			returns = append(returns, takeConnection(t, client))
		}
		s.Link.Demote()
		returns[0]()
		for i := 1; i < readers/2; i++ { // one during each rejection, and during the sweep
			time.AfterFunc(time.Duration(10*i-5)*time.Millisecond, returns[i])
		}
		if tryFreeKeys(t, client, 1, time.Second) > 0 {
			t.Error("the call has failed")
		}
		for _, release := range returns[readers/2:] {
			release()
		}
		time.Sleep(time.Second)
	})
}

// Calls are so rare that each is a trial. They still cost at most the pool in each second.
func TestRareCallsOnAReadOnlyServer(t *testing.T) {
	const minIdle, calls, gap = 20, 15, 350 * time.Millisecond
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(5 * time.Millisecond)
		client := s.Client(manyConnections, func(o *redis.Options) { o.MinIdleConns = minIdle })
		locktest.LockOnce(t, mutexOf(client))
		var dials atomic.Int64
		client.AddHook(countDials(&dials))
		s.Link.DemoteForGood()
		began := time.Now()
		for range calls {
			mustMatch(t, tryLockErr(mutexOf(client).TryLockContext)(t.Context()), warlock.ErrUnavailable)
			time.Sleep(gap)
		}
		seconds := int64(time.Since(began)/time.Second) + 1
		if n, limit := dials.Load(), seconds*(minIdle+2)+calls; n > limit {
			t.Errorf("%d dials, want at most %d", n, limit)
		}
	})
}

// After the pause of a planned failover, many calls go at once, and new connections still lead to
// the former master for a moment.
func TestBacklogOutlastsAMomentOfReadOnly(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond / 2)
		client := s.Client()
		locktest.LockOnce(t, mutexOf(client))
		time.AfterFunc(trialInterval*3/4, s.Link.Promote)
		s.Link.DemoteForGood()
		if failed := tryFreeKeys(t, client, 200, time.Second); failed > 0 {
			t.Errorf("%d calls have failed", failed)
		}
	})
}

// A former master goes on to load its new master's data. Calls report that, and do not queue for
// one trial each.
func TestReadOnlyServerThatFailsInAnotherWay(t *testing.T) {
	const calls = 50
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(locktest.NoRetries)
		locktest.LockOnce(t, mutexOf(client))
		s.Link.DemoteForGood()
		mustMatch(t, tryLockErr(mutexOf(client).TryLockContext)(t.Context()), warlock.ErrUnavailable)
		s.Link.SetError("LOADING Redis is loading the dataset in memory")
		began := time.Now()
		failed := tryFreeKeys(t, client, calls, time.Minute)
		if took := time.Since(began); failed != calls || took > 2*trialInterval {
			t.Errorf("%d of %d calls have failed, after %v", failed, calls, took)
		}
		s.Link.SetError("")
		s.Link.Promote()
	})
}
