package systemtest

import (
	"context"
	"math"
	"net"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests a client is subscribed on a different server from the one with its locks.

func replicated(t *testing.T) (master, replica *redistest.Server) {
	t.Helper()
	master, replicas := redistest.StartReplicated(t, 1)
	return master, replicas[0]
}

type misplacedClient struct {
	redis.UniversalClient
	replica *redis.Client
	left    atomic.Int64 // number of subscriptions still to go to the replica
}

func (c *misplacedClient) Subscribe(ctx context.Context, channels ...string) *redis.PubSub {
	if c.left.Add(-1) >= 0 {
		return c.replica.Subscribe(ctx, channels...)
	}
	return c.UniversalClient.Subscribe(ctx, channels...)
}

// PUBLISH is replicated, so a waiter subscribed on a replica receives its grants
// although the master counts no subscriber. Those grants must not be revoked.
func TestPromiseExclusionWithSubscriptionsOnReplica(t *testing.T) {
	t.Parallel()
	master, replica := replicated(t)
	var processes []locktest.Process
	for _, n := range []int64{1, math.MaxInt64, math.MaxInt64} {
		client := &misplacedClient{UniversalClient: master.Client(), replica: replica.Client()}
		client.left.Store(n)
		processes = append(processes, locktest.Kinds["Mutex"](client, locktest.LongTTL))
	}
	locktest.Hammer(t, processes, locktest.Load{IDs: 1, Writers: 2, Iterations: 30})
	locktest.AssertOnlyFences(t, master)
}

// A client still subscribed on a demoted master notices that the new master
// does not see its subscription, and resubscribes there. Until then it polls.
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
	holder := warlock.NewMutex(moving(), locktest.Key, locktest.LongTTL)
	waiter := warlock.NewMutex(moving(), locktest.Key, locktest.LongTTL)
	locktest.Lock(t, holder)
	done := locktest.Go(func() error { return waiter.LockContext(locktest.Context(t)) })
	redistest.Eventually(t, func() bool { return locktest.Subscribers(t, old) == 1 }, "it subscribes")
	locktest.WaitQueued(t, old, 1)

	redistest.Eventually(t, func() bool { return next.Do("ZCARD", locktest.Queue) == int64(1) },
		"the replica has caught up")
	next.Do("REPLICAOF", "NO", "ONE")
	host, port, err := net.SplitHostPort(next.Addr)
	if err != nil {
		t.Fatal(err)
	}
	addr.Store(next.Addr)
	old.Do("REPLICAOF", host, port)
	old.Do("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")

	redistest.Eventually(t, func() bool {
		return locktest.Subscribers(t, next) == 1 && locktest.Subscribers(t, old) == 0
	}, "the waiter subscribes on the new master")
	locktest.Unlock(t, holder)
	if err := locktest.Wait(t, done, "the waiter has the lock"); err != nil {
		t.Fatal(err)
	}
	locktest.Unlock(t, waiter)
}
