package systemtest

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of subscriptions that are not with the server that the locks
// are on.

// replicated starts a master, and a replica that is in sync with it.
func replicated(t *testing.T) (master, replica *redistest.Server) {
	t.Helper()
	master, replica = redistest.Start(t, "--repl-diskless-sync-delay", "0"), redistest.Start(t)
	host, port, err := net.SplitHostPort(master.Addr)
	if err != nil {
		t.Fatal(err)
	}
	replica.Do("REPLICAOF", host, port)
	redistest.Eventually(t, func() bool { return replica.Info("master_link_status") == "up" }, "the replica is in sync")
	return master, replica
}

// misplaced returns a client of master whose second connection, and as many
// more as astray says, leads to replica. The first is for its requests, the
// second for its subscription.
func misplaced(t *testing.T, master, replica *redistest.Server, astray int64) *redis.Client {
	t.Helper()
	var dials atomic.Int64
	client := master.Client(func(o *redis.Options) {
		o.PoolSize = 1
		o.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
			addr := master.Addr
			if n := dials.Add(1); n > 1 && n <= 1+astray {
				addr = replica.Addr
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		}
	})
	if err := client.Ping(t.Context()).Err(); err != nil {
		t.Fatal(err)
	}
	return client
}

// Promise: exclusion. PUBLISH is replicated, so a waiter whose subscription is
// with a replica is told of its grants though the master counts nobody. They
// are not taken back.
func TestPromiseExclusionWhileSubscriptionsAreAstray(t *testing.T) {
	for name, astray := range map[string]int64{"once": 1, "always": 1 << 40} {
		t.Run(name, func(t *testing.T) {
			master, replica := replicated(t)
			var processes []locktest.Process
			for range 3 {
				processes = append(processes, locktest.Kinds["Mutex"](misplaced(t, master, replica, astray), 3*time.Second))
			}
			locktest.Hammer(t, processes, locktest.Load{IDs: 1, Writers: 2, Visits: 30})
			locktest.OnlyFence(t, master)
		})
	}
}

// A client whose subscription was left on a demoted master finds that it is not
// heard where its locks are, and subscribes there. Until then it asks.
func TestSubscriptionIsLeftOnADemotedMaster(t *testing.T) {
	t.Parallel() // it mostly waits
	old, next := replicated(t)
	var addr atomic.Value
	addr.Store(old.Addr)
	moving := func() *redis.Client {
		return old.Client(func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, network, addr.Load().(string))
			}
		})
	}
	holder, waiter := warlock.NewMutex(moving(), locktest.Key, locktest.Long), warlock.NewMutex(moving(), locktest.Key, locktest.Long)
	locktest.Lock(t, holder)
	done := locktest.Result(func() error { return waiter.LockContext(locktest.Within(t)) })
	redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, old) == 1 }, "the waiter listens")
	locktest.Queues(t, old, 1)

	redistest.Eventually(t, func() bool { return next.Do("ZCARD", locktest.Queue) == int64(1) }, "the replica has what the master has")
	next.Do("REPLICAOF", "NO", "ONE")
	host, port, err := net.SplitHostPort(next.Addr)
	if err != nil {
		t.Fatal(err)
	}
	addr.Store(next.Addr)
	old.Do("REPLICAOF", host, port)
	old.Do("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")

	redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, next) == 1 && locktest.Mailboxes(t, old) == 0 }, "the waiter listens at the new master")
	locktest.Unlock(t, holder)
	if err := locktest.Wait(t, done, "the waiter has the lock"); err != nil {
		t.Fatal(err)
	}
	locktest.Unlock(t, waiter)
}

// Where only the holder may not publish, those that wait behind it ask often;
// and those that wait behind a waiter that may not, as well. A ttl of ten
// minutes means that they are not helped by anything else.
func TestSomeMayNotPublish(t *testing.T) {
	for name, mute := range map[string]func(o *redis.Options){
		"no command": func(o *redis.Options) { o.Username, o.Password = "mute", "secret" },
		"no channel": func(o *redis.Options) { o.Username, o.Password = "nochannel", "secret" },
	} {
		t.Run(name, func(t *testing.T) {
			s := redistest.Start(t)
			s.Do("ACL", "SETUSER", "mute", "on", ">secret", "~*", "&*", "+@all", "-publish")
			s.Do("ACL", "SETUSER", "nochannel", "on", ">secret", "~*", "+@all", "resetchannels")
			log := new(redistest.Log)
			clients := []*redis.Client{s.Client(mute), s.Client(), s.Client(mute), s.Client()}
			mutexes, done := make([]*warlock.RWMutex, len(clients)), make([]<-chan error, len(clients))
			for i, c := range clients {
				mutexes[i] = warlock.NewRWMutex(c, locktest.Key, locktest.Long, warlock.WithLogger(log.Logger()))
			}
			for _, read := range []bool{false, true} {
				first := mutexes[0].LockContext
				free := mutexes[0].UnlockContext
				if read {
					first, free = mutexes[0].RLockContext, mutexes[0].RUnlockContext
				}
				if err := first(locktest.Within(t)); err != nil {
					t.Fatal(err)
				}
				for i, m := range mutexes[1:] {
					done[1+i] = locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
					locktest.Queues(t, s, 1+i)
				}
				if err := free(locktest.Within(t)); err != nil {
					t.Fatal(err)
				}
				for i, m := range mutexes[1:] {
					if err := locktest.Wait(t, done[1+i], "the next has the lock"); err != nil {
						t.Fatal(err)
					}
					m.Unlock()
				}
			}
			if n := log.Count("ask at intervals"); n != 2 {
				t.Errorf("%d lines say that a client cannot be told, or tell; want one for each of two:\n%s", n, log)
			}
			locktest.OnlyFence(t, s)
		})
	}
}
