package systemtest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of releases and withdrawals that meet trouble, and of
// requests that are carried out late.

// A spell is a trouble that a server, or a client, has for a while.
type spell struct {
	options func(o *redis.Options)
	begin   func(t *testing.T, s *redistest.Server, client *redis.Client) (end func())
}

// answering is a trouble in which a server answers all with an error. Scripts
// are wrapped by no server then.
func answering(text string) spell {
	return spell{begin: func(_ *testing.T, s *redistest.Server, _ *redis.Client) func() {
		s.Mini.SetError(text)
		return func() { s.Mini.SetError("") }
	}}
}

// spells by name. Those of a real server have no text of its own.
var spells = map[string]spell{
	"LOADING":  answering("LOADING Redis is loading the dataset in memory"),
	"TRYAGAIN": answering("TRYAGAIN Multiple keys request during rehashing of slot"),
	"READONLY": {begin: func(_ *testing.T, s *redistest.Server, _ *redis.Client) func() {
		s.Do("REPLICAOF", "127.0.0.1", "1") // nobody is there
		return func() { s.Do("REPLICAOF", "NO", "ONE") }
	}},
	"NOREPLICAS": {begin: func(_ *testing.T, s *redistest.Server, _ *redis.Client) func() {
		s.Do("CONFIG", "SET", "min-replicas-to-write", 1)
		return func() { s.Do("CONFIG", "SET", "min-replicas-to-write", 0) }
	}},
	"exhausted pool": {
		func(o *redis.Options) { o.PoolSize, o.PipelinePoolSize, o.PoolTimeout = 1, -1, 20*time.Millisecond },
		func(t *testing.T, _ *redistest.Server, client *redis.Client) func() {
			conn := client.Conn()
			if err := conn.Ping(t.Context()).Err(); err != nil {
				t.Fatal(err)
			}
			return func() { _ = conn.Close() }
		},
	},
}

// each runs a test for each trouble, on a server that can have it, with a
// client that meets it.
func eachTrouble(t *testing.T, test func(t *testing.T, s *redistest.Server, client *redis.Client, begin func() (end func()))) {
	for name, tr := range spells {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			start := redistest.Start
			if name == "LOADING" || name == "TRYAGAIN" {
				start = func(tb redistest.TB, _ ...string) *redistest.Server { return redistest.StartMini(tb) }
			}
			s := start(t)
			client := s.Client(func(o *redis.Options) {
				if tr.options != nil {
					tr.options(o)
				}
			})
			test(t, s, client, func() func() { return tr.begin(t, s, client) })
		})
	}
}

// troubleTime is how long a trouble lasts, and soon how long after that the
// next holder may take, which is far less than it takes to ask again, or for a
// lease to run out. Tests that use soon run beside no other test, as that could
// keep both cores busy for longer.
const (
	troubleTime = 300 * time.Millisecond
	soon        = 200 * time.Millisecond
	troubleTTL  = 30 * time.Second
)

// An unlock in trouble is asked for again: the next holder has the lock when it
// is over.
func TestUnlockInTrouble(t *testing.T) {
	eachTrouble(t, func(t *testing.T, s *redistest.Server, client *redis.Client, begin func() func()) {
		holder, waiter := warlock.NewMutex(client, locktest.Key, troubleTTL), locktest.NewMutex(s, troubleTTL)
		locktest.Lock(t, holder)
		done := locktest.Result(func() error { return waiter.LockContext(locktest.Within(t)) })
		locktest.Queues(t, s, 1)
		redistest.Eventually(t, func() bool { return locktest.Asleep(s) == 1 }, "it sleeps until it is told")
		end := begin()
		unlocked := locktest.Result(func() error { return holder.UnlockContext(locktest.Within(t)) })
		<-time.After(troubleTime) // the trouble lasts
		end()
		if err := locktest.Wait(t, unlocked, "the unlock returns"); err != nil {
			t.Errorf("UnlockContext: %v", err)
		}
		over := locktest.Stopwatch(t)
		if err := locktest.Wait(t, done, "the next has the lock"); err != nil {
			t.Fatal(err)
		}
		if took := over(); took > soon {
			t.Errorf("the next has the lock %v after the trouble", took)
		}
		locktest.Unlock(t, waiter)
		locktest.OnlyFence(t, s)
	})
}

// An unlock in trouble that lasts returns with what is wrong, and goes on: the
// lock is free when it is over.
func TestUnlockInLongTrouble(t *testing.T) {
	eachTrouble(t, func(t *testing.T, s *redistest.Server, client *redis.Client, begin func() func()) {
		holder := warlock.NewMutex(client, locktest.Key, troubleTTL)
		locktest.Lock(t, holder)
		end := begin()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second) // 40 of the longest pauses
		defer cancel()
		err := holder.UnlockContext(ctx)
		if !errors.Is(err, warlock.ErrUnavailable) || errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext: %v, want ErrUnavailable", err)
		}
		if holder.Lease() != nil {
			t.Error("the mutex is still locked")
		}
		end()
		over := locktest.Stopwatch(t)
		locktest.LockOnce(t, locktest.NewMutex(s, troubleTTL))
		if took := over(); took > soon {
			t.Errorf("the lock was free %v after the trouble", took)
		}
		locktest.OnlyFence(t, s)
	})
}

// A wait that is cancelled in trouble leaves the queue when it is over, and is
// granted nothing later.
func TestWithdrawalInTrouble(t *testing.T) {
	eachTrouble(t, func(t *testing.T, s *redistest.Server, client *redis.Client, begin func() func()) {
		holder, waiter := locktest.NewMutex(s, troubleTTL), locktest.NewMutex(s, troubleTTL)
		locktest.Lock(t, holder)
		ctx, cancel := context.WithCancel(t.Context())
		first := locktest.Result(func() error { return warlock.NewMutex(client, locktest.Key, troubleTTL).LockContext(ctx) })
		locktest.Queues(t, s, 1)
		done := locktest.Result(func() error { return waiter.LockContext(locktest.Within(t)) })
		locktest.Queues(t, s, 2)
		redistest.Eventually(t, func() bool { return locktest.Asleep(s) == 2 }, "they sleep until they are told")
		end := begin()
		cancel()
		if err := locktest.Wait(t, first, "the wait ends"); !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		timer := time.NewTimer(troubleTime)
		<-timer.C // the trouble lasts
		end()
		over := locktest.Stopwatch(t)
		locktest.Queues(t, s, 1)
		locktest.Unlock(t, holder)
		if err := locktest.Wait(t, done, "the next has the lock"); err != nil {
			t.Fatal(err)
		}
		if took := over(); took > soon {
			t.Errorf("the next has the lock %v after the trouble", took)
		}
		locktest.Unlock(t, waiter)
		locktest.OnlyFence(t, s)
	})
}
