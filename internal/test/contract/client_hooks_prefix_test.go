package contract_test

import (
	"context"
	"fmt"
	"runtime"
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

// An outage during the first call is not blamed on a hook that stores keys as bytes.
func TestOutageWhileLearningThePrefix(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
			for i, args := 0, script.Args(); i < args[2].(int); i++ {
				args[3+i] = fmt.Append(nil, app, args[3+i])
			}
		}))
		s.Link.Down()
		time.AfterFunc(time.Second, s.Link.Up)
		mustMatch(t, mutexOf(client).LockContext(t.Context()), nil)
		prefixedOnce(t, s)
	})
}

// A client asks for its database, and one with hooks for its prefix too, but only once.
func TestRoundTripsForThePrefix(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		const trip = 2 * time.Millisecond
		cacheScripts(t, s)
		plain, hooked := s.Client(), redistest.Prefixed(s.Client(), app)
		plain.Ping(t.Context())
		hooked.Ping(t.Context())
		s.Link.SetDelay(trip / 2)
		for i, c := range []struct {
			client redis.UniversalClient
			want   time.Duration
		}{{plain, 2 * trip}, {plain, trip}, {hooked, 3 * trip}, {hooked, trip}} {
			runtime.GC() // the prefix outlives the client's locks
			began := time.Now()
			l, err := warlock.TryAcquire(t.Context(), c.client, locktest.Key, time.Minute)
			if took := time.Since(began); err != nil || took != c.want {
				t.Fatalf("call %d: %v after %v, want the lock after %v", i, err, took, c.want)
			}
			mustMatch(t, l.Release(t.Context()), nil)
		}
	})
}

// The program's workers keep the main pool full from the start. Only a hook that skips pipelines
// makes the first lock wait for them, because it must not get another name than in other processes.
func TestFirstLockWithAFullPool(t *testing.T) {
	for name, variant := range sampledVariants() {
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

// Only the first request on each connection asks for the prefix.
func TestFirstLocksSendFewPrefixRequests(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(time.Millisecond)
		client := s.Client(func(o *redis.Options) { o.PoolSize = 20 })
		var echoes atomic.Int64
		client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
			if redistest.IsEcho(script) && !redistest.AsksForDatabase(script) {
				echoes.Add(1)
			}
		}))
		var group sync.WaitGroup
		for i := range 200 {
			m := warlock.NewMutex(client, fmt.Sprint(locktest.Prefix, i), staleTTL)
			group.Go(func() { locktest.LockOnce(t, m) })
		}
		group.Wait()
		if n := echoes.Load(); n > 9+4 { // single commands, and pipelines
			t.Errorf("%d requests for the prefix, want at most 13", n)
		}
	})
}

// A request for the prefix that hangs holds up no other.
func TestPrefixRequestThatHangs(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		client.AddHook(redistest.NoPoolChecks)
		s.Link.FailNext(1, redistest.Dropped)
		first := locktest.Begin(t, warlock.NewMutex(client, "other", staleTTL).LockContext)
		first.Blocked()
		locktest.Begin(t, mutexOf(client).LockContext).Succeeds()
		first.SucceedsAfter(5*time.Second, 5*time.Second+maxPoll) // after its ReadTimeout
	})
}
