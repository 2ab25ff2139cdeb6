package contract_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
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

// These tests count what locks cost the program's client. See bystander_test.go for their effect.

// countDials returns a hook that counts the dials of a client.
func countDials(n *atomic.Int64) redistest.Hook {
	return redistest.Hook{Dial: func(next redis.DialHook) redis.DialHook {
		return func(ctx context.Context, network, addr string) (net.Conn, error) {
			n.Add(1)
			return next(ctx, network, addr)
		}
	}}
}

// around returns a hook that passes each command and pipeline to f.
func around(f func(send func() error) error) redistest.Hook {
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			return f(func() error { return next(ctx, cmd) })
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			return f(func() error { return next(ctx, cmds) })
		},
	}
}

// isFailure reports whether err says that Redis did not reply.
func isFailure(err error) bool { return err != nil && !errors.As(err, new(redis.Error)) }

// countErrors returns a hook that counts the commands and pipelines that get no reply.
func countErrors(n *atomic.Int64) redistest.Hook {
	return around(func(send func() error) error {
		err := send()
		if isFailure(err) {
			n.Add(1)
		}
		return err
	})
}

// Releases and renewals are overdue during a pause, but nothing is wrong with the connections. A
// program at the server's maxclients could not replace them.
func TestPauseKeepsTheConnections(t *testing.T) {
	const idle, pause = 40, 3 * time.Second
	for name, kind := range staleKinds {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				servers, clients := staleServers(t, s, name, manyConnections)
				var failures atomic.Int64
				clients[0].AddHook(countErrors(&failures))
				held := kind(t, clients, 4)
				time.Sleep(staleTTL/3 - time.Second)
				fillPools(t, clients[0], idle)
				for _, s := range servers {
					s.Link.Freeze()
					time.AfterFunc(pause, s.Link.Thaw)
				}
				var group sync.WaitGroup
				for _, l := range held[1:] {
					group.Go(func() { _ = l.release(t.Context()) }) // a quorum does not wait that long
				}
				group.Wait()
				time.Sleep(staleTTL)
				mustMatch(t, held[0].release(t.Context()), nil)
				pool := clients[0].PoolStats()
				if left := pool.TotalConns + pool.PipelineStats.TotalConns; left < 2*idle-1 {
					t.Errorf("%d of %d connections are left, want all but one", left, 2*idle)
				}
				if n := failures.Load(); n > 1 {
					t.Errorf("a hook saw %d errors, want one at most", n)
				}
			})
		})
	}
}

// Without hooks too, a pause closes one connection, however many calls arrive meanwhile.
func TestPauseUnderLoadClosesOneConnection(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client(manyConnections)
		locktest.LockOnce(t, mutexOf(client))
		fillPools(t, client, stalePool)
		s.Link.Freeze()
		var group sync.WaitGroup
		for i := range 30 {
			m := warlock.NewMutex(client, fmt.Sprint(locktest.Prefix, i), staleTTL, silently)
			group.Go(func() { locktest.LockOnce(t, m) })
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(time.Second)
		s.Link.Thaw()
		group.Wait()
		if left := client.PoolStats().TotalConns; left != stalePool-1 {
			t.Errorf("%d of %d connections are left, want all but one", left, stalePool)
		}
	})
}

// CLIENT PAUSE WRITE holds back scripts, but answers PING and the program's reads. That is no stale
// pool, so each call blocks one connection.
func TestPauseOfWritesCausesNoCopies(t *testing.T) {
	const calls = 8
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		until := time.Now().Add(3 * time.Second)
		s.Link.InjectFaults(func(int) redistest.Fault {
			time.Sleep(time.Until(until))
			return redistest.NoFault
		})
		var group sync.WaitGroup
		for i := range calls {
			m := warlock.NewMutex(client, fmt.Sprint(locktest.Prefix, i), staleTTL, silently)
			group.Go(func() { locktest.LockOnce(t, m) })
		}
		time.Sleep(time.Until(until) - 1)
		pool := client.PoolStats()
		if open := pool.TotalConns + pool.PipelineStats.TotalConns; open != calls {
			t.Errorf("%d calls have %d connections", calls, open)
		}
		group.Wait()
	})
}

// Lock is as patient as Unlock.
func TestLockKeepsItsConnectionInAShortPause(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		s.Link.Freeze()
		time.AfterFunc(time.Second-1, s.Link.Thaw)
		m.Lock()
		locktest.Unlock(t, m)
		if dials := client.PoolStats().Misses; dials != 1 {
			t.Errorf("the pool has dialed %d times, want once", dials)
		}
	})
}

// Only the connections that fail a PING are closed, and the program's hooks see no error for that.
func TestOnlySilentConnectionsAreClosed(t *testing.T) {
	const silent, healthy = 30, 10
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client(manyConnections)
		var failures, dials atomic.Int64
		client.AddHook(countErrors(&failures))
		m := warlock.NewMutex(client, locktest.Key, staleTTL)
		lease := locktest.Lock(t, m)
		fillPools(t, client, silent)
		silenceAndAdd(t, s, client, healthy, false)
		client.AddHook(countDials(&dials))
		time.Sleep(staleTTL / 2)
		mustMatch(t, context.Cause(lease.Context()), nil)
		pool := client.PoolStats()
		if pool.IdleConns != healthy || pool.PipelineStats.IdleConns != 0 {
			t.Errorf("the pools have %d and %d idle connections, want %d and 0",
				pool.IdleConns, pool.PipelineStats.IdleConns, healthy)
		}
		if failures.Load() != 0 || dials.Load() != 1 {
			t.Errorf("hooks saw %d errors and %d dials, want 0 and 1", failures.Load(), dials.Load())
		}
		locktest.Unlock(t, m)
	})
}

// While a replica is down, each WAIT blocks a connection. They all fit into the pool for pipelines.
func TestDeadReplicaBlocksFewConnections(t *testing.T) {
	opts := []warlock.Option{warlock.WithReplicas(1), silently}
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetReplicas(1)
		client := s.Client()
		keyed := warlock.NewKeyed(client, locktest.Prefix, staleTTL, opts...)
		staleKinds["WithReplicas"](t, []redis.UniversalClient{client}, 50)
		time.Sleep(staleTTL / 4) // renewals are due
		s.Link.SetReplicas(0)
		var group sync.WaitGroup
		for i := range 150 {
			id := fmt.Sprint("call ", i)
			group.Go(func() {
				err := []contextCall{
					tryLockErr(warlock.NewMutex(client, id, staleTTL, opts...).TryLockContext),
					locktest.KeyedWriteLocker(keyed, id).LockContext,
					lockAllCall(keyed, id, id+" too"),
				}[i%3](t.Context())
				mustMatch(t, err, warlock.ErrNotDurable)
			})
			time.Sleep(10 * time.Millisecond)
			s.WaitIdle()
			pool := client.PoolStats()
			blocked := pool.PipelineStats.TotalConns - pool.PipelineStats.IdleConns
			if pool.TotalConns != pool.IdleConns || blocked > 8 {
				t.Fatalf("after %d calls, %d connections are blocked, and %d of the main pool",
					i+1, blocked, pool.TotalConns-pool.IdleConns)
			}
		}
		group.Wait()
	})
}

// The program's workers keep the main pool full from the start. Only a hook that skips pipelines
// makes the first lock wait for them, because it must not get another name than in other processes.
func TestFirstLockWithAFullPool(t *testing.T) {
	for name, variant := range redistest.Variants {
		for _, prefix := range []string{"app:", ""} {
			if prefix == "" && name == "two hooks, one without pipelines" {
				continue
			}
			t.Run(name+"/"+prefix, func(t *testing.T) {
				redistest.AllowPoolWaits(t)
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					inner := s.Client(func(o *redis.Options) { o.PoolSize = 1 })
					time.AfterFunc(20*time.Second, takeConnection(t, inner))
					m := warlock.NewMutex(variant(inner, prefix), locktest.Key, time.Hour, silently)
					start := time.Now()
					id := locktest.Lock(t, m).ID()
					waits := prefix != "" && strings.HasSuffix(name, "without pipelines")
					if took := time.Since(start); took > time.Second != waits {
						t.Errorf("the lock took %v", took)
					}
					if got := s.Get(prefix + locktest.Key); got != id {
						t.Errorf("the key holds %q, want %q", got, id)
					}
					locktest.Unlock(t, m)
				})
			})
		}
	}
}

// A hook that sends a command of its own hides what it does to keys, until Process gets through.
func TestFirstLockBehindAHookThatReplacesCommands(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.PoolSize = 1 })
		time.AfterFunc(3*time.Second, takeConnection(t, client))
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				script, ok := cmd.(interface{ SetVal(any) })
				if !ok {
					return next(ctx, cmd)
				}
				other := redis.NewCmd(ctx, slices.Clone(cmd.Args())...)
				defer func() { script.SetVal(other.Val()) }()
				return next(ctx, other)
			},
		})
		client.AddHook(redistest.Hook{Process: redistest.Rewriting(
			func(_ context.Context, _ int, key string) string { return "app:" + key }).Process})
		m := mutexOf(client)
		if id := locktest.Lock(t, m).ID(); s.Get("app:"+locktest.Key) != id {
			t.Errorf("the lock lacks the prefix")
		}
		locktest.Unlock(t, m)
	})
}

func TestFirstLocksShareOnePrefixRequest(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client(manyConnections)
		var echoes atomic.Int64
		client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
			if redistest.IsEcho(script) {
				echoes.Add(1)
			}
		}))
		var group sync.WaitGroup
		for i := range 200 {
			m := warlock.NewMutex(client, fmt.Sprint(locktest.Prefix, i), staleTTL)
			group.Go(func() { locktest.LockOnce(t, m) })
		}
		group.Wait()
		if n := echoes.Load(); n != 1 {
			t.Errorf("%d requests for the prefix, want 1", n)
		}
	})
}

// A request for the prefix that hangs holds up the others for a second.
func TestPrefixRequestThatHangs(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		client.AddHook(redistest.NoPoolChecks)
		s.Link.FailNext(1, redistest.Dropped)
		first := locktest.Begin(t, warlock.NewMutex(client, "other", staleTTL).LockContext)
		first.Blocked()
		locktest.Begin(t, mutexOf(client).LockContext).SucceedsAfter(time.Second, time.Second)
		first.SucceedsAfter(4*time.Second, 4*time.Second+maxPoll) // after its ReadTimeout
	})
}
