package systemtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests give a client fewer connections than its locks could use.

// With one connection, a holder's renewals queue with everything else, and get
// through; with none, the lease ends, and nothing blocks for ever.
func TestSmallPool(t *testing.T) {
	t.Parallel() // it mostly waits
	s := redistest.Start(t)
	const ttl = 3 * time.Second
	client := s.Client(func(o *redis.Options) {
		o.PoolSize, o.PipelinePoolSize, o.PoolTimeout, o.MaxRetries = 1, -1, ttl/2, -1
	})
	m := warlock.NewMutex(client, locktest.Key, ttl)
	l := locktest.Lock(t, m)
	for first := l.Deadline(); l.Deadline().Sub(first) < ttl; {
		if l.Context().Err() != nil {
			t.Fatal("the lease was lost beside other traffic")
		}
		// It has the connection for 10 ms.
		err := client.Do(t.Context(), "BLPOP", "an empty list", "0.01").Err()
		if err != redis.Nil {
			t.Fatal(err)
		}
	}

	ctx, cancel := context.WithCancel(t.Context())
	blocked := locktest.Result(func() error {
		return client.BLPop(ctx, 0, "an empty list").Err()
	})
	locktest.Wait(t, l.Context().Done(), "the lease ends when no connection is left")
	m.Unlock()
	if _, err := m.TryLockContext(locktest.Within(t)); err == nil {
		t.Error("TryLockContext without a connection succeeded")
	}
	s.Do("RPUSH", "an empty list", "an element")
	if err := locktest.Wait(t, blocked, "the connection is free again"); err != nil {
		t.Error(err)
	}
	cancel()
	locktest.LockOnce(t, m)
}

// Readers, who wait and let others in, and writers get by with one connection
// each.
func TestSmallPoolOfReaders(t *testing.T) {
	s := redistest.Start(t)
	var processes []locktest.Process
	for range 2 {
		client := s.Client(func(o *redis.Options) { o.PoolSize = 1 })
		processes = append(processes, locktest.Kinds["RWMutex"](client, 3*time.Second))
	}
	done := locktest.Result(func() error {
		locktest.Hammer(t, processes, locktest.Load{IDs: 1, Readers: 8, Writers: 2, Visits: 20})
		return nil
	})
	locktest.Wait(t, done, "all have read and written")
	locktest.OnlyFence(t, s)
}

// Waiting needs no connection of the pool: one is enough for a client that
// holds, renews and waits.
func TestWaitingWithASmallPool(t *testing.T) {
	s := redistest.Start(t)
	client := s.Client(func(o *redis.Options) { o.PoolSize = 1 })
	clock := clockwork.NewFakeClock()
	held := warlock.NewMutex(client, "another", locktest.Long, warlock.WithClock(clock))
	l := locktest.Lock(t, held)
	holder := locktest.NewMutex(s, locktest.Long)
	locktest.Lock(t, holder)
	m := warlock.NewMutex(client, locktest.Key, locktest.Long)
	done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
	redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "the waiter listens")
	first := l.Deadline()
	clock.Advance(locktest.Long / 3)
	redistest.Eventually(t, func() bool { return l.Deadline().After(first) }, "the other lease is renewed")
	locktest.Unlock(t, holder)
	if err := locktest.Wait(t, done, "the waiter gets the lock"); err != nil {
		t.Fatal(err)
	}
	locktest.Unlock(t, m)
	locktest.Unlock(t, held)
}

// One connection is enough for many ids: a lease is renewed beside their
// traffic.
func TestKeyedWithASmallPool(t *testing.T) {
	t.Parallel() // it mostly waits
	s := redistest.Start(t)
	const ttl = 4 * time.Second
	client := s.Client(func(o *redis.Options) { o.PoolSize, o.PipelinePoolSize = 1, 1 })
	k := warlock.NewKeyed(client, locktest.Prefix, ttl)
	k.Lock("held")
	l := k.Lease("held")
	first := l.Deadline()
	useManyIDs(t, k, func() bool { return l.Context().Err() == nil && !l.Deadline().After(first) })
	if err := l.Context().Err(); err != nil {
		t.Errorf("the lease was lost: %v", context.Cause(l.Context()))
	}
	k.Unlock("held")
	locktest.Unused(t, k)
}

// useManyIDs lets many goroutines use many ids of k while goesOn.
func useManyIDs(t *testing.T, k *warlock.Keyed, goesOn func() bool) {
	t.Helper()
	var group sync.WaitGroup
	for range 50 {
		group.Go(func() {
			for goesOn() {
				id := fmt.Sprint(rand.N(50))
				k.Lock(id)
				k.Unlock(id)
			}
		})
	}
	locktest.Wait(t, locktest.Result(func() error { group.Wait(); return nil }), "all are done")
}
