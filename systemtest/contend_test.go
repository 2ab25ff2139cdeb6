package systemtest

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

// Promise: wake-ups are hints. With every message lost a waiter gets there
// within a third of its ttl, or when the holder's lease ends.
func TestPromiseWakeUpsAreHints(t *testing.T) {
	s := redistest.Start(t)
	const ttl = locktest.Short
	m := warlock.NewMutex(redistest.Deaf(s), locktest.Key, ttl)
	locktest.LockOnce(t, m)
	for name, free := range map[string]func(*warlock.Mutex){
		"released": func(m *warlock.Mutex) { locktest.Unlock(t, m) },
		"crashed":  func(m *warlock.Mutex) { s.Do("PEXPIRE", locktest.Key, 100) },
	} {
		holder := locktest.NewMutex(s, locktest.Long)
		locktest.Lock(t, holder)
		done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
		locktest.Queues(t, s, 1)
		free(holder)
		freed := locktest.Stopwatch(t)
		if err := locktest.Wait(t, done, "the waiter gets the lock"); err != nil {
			t.Fatal(err)
		}
		if after := freed(); after > ttl/3+200*time.Millisecond {
			t.Errorf("%s: it took %v, want at most a third of %v and 200 ms", name, after, ttl)
		}
		locktest.Unlock(t, m)
	}
}

// A subscription that is killed is opened again, and all who wait ask again.
func TestSubscriptionIsKilled(t *testing.T) {
	s := redistest.Start(t)
	holder, m := locktest.NewMutex(s, locktest.Long), locktest.NewMutex(s, locktest.Long)
	for range 20 {
		locktest.Lock(t, holder)
		done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "the waiter listens")
		s.Do("CLIENT", "KILL", "TYPE", "pubsub")
		locktest.Unlock(t, holder)
		if err := locktest.Wait(t, done, "the waiter gets the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
	}
}

// Where wake-ups are denied, waiting falls back to asking, with one warning.
func TestWakeUpsDenied(t *testing.T) {
	for name, rules := range map[string][]any{
		"channels":  {"+@all", "resetchannels"},
		"SUBSCRIBE": {"+@all", "allchannels", "-subscribe"},
		"PUBLISH":   {"+@all", "allchannels", "-publish"},
	} {
		t.Run(name, func(t *testing.T) {
			s := redistest.Start(t)
			s.Do(append([]any{"ACL", "SETUSER", "billing", "on", ">secret", "~*"}, rules...)...)
			login := func(o *redis.Options) { o.Username, o.Password = "billing", "secret" }
			log := new(redistest.Log)
			const ttl = time.Second // a third of which passes before the lack of messages is noticed
			a := warlock.NewMutex(s.Client(login), locktest.Key, ttl, warlock.WithLogger(log.Logger()))
			b := warlock.NewMutex(s.Client(login), locktest.Key, ttl)
			for range 5 {
				for _, m := range []*warlock.Mutex{a, b} {
					other := a
					if m == a {
						other = b
					}
					locktest.Lock(t, m)
					done := locktest.Result(func() error { return other.LockContext(locktest.Within(t)) })
					locktest.Queues(t, s, 1)
					locktest.Unlock(t, m)
					if err := locktest.Wait(t, done, "the waiter gets the lock"); err != nil {
						t.Fatal(err)
					}
					locktest.Unlock(t, other)
				}
			}
			if n := log.Count("level="); n != 1 {
				t.Errorf("%d lines were logged, want one:\n%s", n, log)
			}
			locktest.Contains(t, log.String(), "WARN", "ask at intervals", locktest.Key)
			locktest.OnlyFence(t, s)
		})
	}
}

// Ten thousand keys waited for in one process: one subscription, and no more
// connections than the client's pools have.
func TestTenThousandWaits(t *testing.T) {
	s := redistest.Start(t)
	const n, pool = 10_000, 5
	client, clients := s.Client(func(o *redis.Options) {
		o.PoolSize, o.PipelinePoolSize, o.PoolTimeout = pool, pool, redistest.Patience
	}), 0
	name := func(i int) string { return fmt.Sprint("lock:", i) }
	const holder = "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a:" // as a process of this library would have it
	if _, err := s.Admin.Pipelined(t.Context(), func(p redis.Pipeliner) error {
		for i := range n {
			p.Set(t.Context(), name(i), holder+fmt.Sprint(i), locktest.Long)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	var failed atomic.Int64
	for i := range n {
		m := warlock.NewMutex(client, name(i), locktest.Long)
		group.Go(func() {
			if err := m.LockContext(ctx); !errors.Is(err, context.Canceled) {
				failed.Add(1)
			}
		})
	}
	redistest.Eventually(t, func() bool { return s.Do("DBSIZE") == int64(4*n) }, "all wait")
	redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "one mailbox is open")
	if _, err := fmt.Sscan(s.Info("connected_clients"), &clients); err != nil || clients > 2*pool+5 {
		t.Errorf("%d connections, want at most %d of each pool, the subscription and a few of the test's: %v", clients, pool, err)
	}
	cancel()
	group.Wait()
	if n := failed.Load(); n > 0 {
		t.Errorf("%d waits did not end as cancelled", n)
	}
	redistest.Eventually(t, func() bool { return s.Do("DBSIZE") == int64(n) }, "all have left their queues")
	redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 0 }, "the mailbox is closed")
}
