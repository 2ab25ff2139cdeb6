package systemtest

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const idleConnections = 100

// clientWithIdleConnections returns a client that connects with dial, and has a full pool.
func clientWithIdleConnections(
	t *testing.T, s *redistest.Server, dial func() (net.Conn, error),
) *redis.Client {
	client := s.Client(func(o *redis.Options) {
		o.PoolSize = idleConnections
		o.Dialer = func(context.Context, string, string) (net.Conn, error) { return dial() }
	})
	for range idleConnections {
		conn := client.Conn()
		defer conn.Close()
		if err := conn.Ping(t.Context()).Err(); err != nil {
			t.Fatal(err)
		}
	}
	return client
}

// The server's name moves to its replica, and the open connections stay with the old master.
func TestPromiseLeaseSurvivesFailoverByName(t *testing.T) {
	t.Parallel()
	old, replicas := redistest.StartReplicated(t, 1)
	var master atomic.Pointer[redistest.Server]
	master.Store(old)
	client := clientWithIdleConnections(t, old, func() (net.Conn, error) {
		return net.Dial("tcp", master.Load().Addr)
	})
	m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
	lease := locktest.Lock(t, m)
	old.AwaitReplicas(1)
	old.Do("FAILOVER")
	redistest.Eventually(t, func() bool {
		return old.Info("master_failover_state") == "no-failover" && old.Info("role") == "slave"
	}, "the servers have changed roles")
	master.Store(replicas[0])

	if err := lease.Extend(locktest.Context(t), 2*locktest.LongTTL); err != nil {
		t.Fatal(err)
	}
	if ttl := replicas[0].TTL(locktest.Key); ttl <= locktest.LongTTL {
		t.Errorf("the new master lacks the renewal: its TTL is %v", ttl)
	}
	locktest.Unlock(t, m)
}

// A forgottenConn loses what is written to it once *generation has changed.
type forgottenConn struct {
	net.Conn
	born       int32
	generation *atomic.Int32
}

func (c forgottenConn) Write(p []byte) (int, error) {
	if c.generation.Load() != c.born {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// A load balancer forgets all open connections. Trying each of them would take five minutes.
func TestPromiseReleaseSurvivesSilentConnections(t *testing.T) {
	t.Parallel()
	s, generation := redistest.Start(t), new(atomic.Int32)
	client := clientWithIdleConnections(t, s, func() (net.Conn, error) {
		conn, err := net.Dial("tcp", s.Addr)
		return forgottenConn{conn, generation.Load(), generation}, err
	})
	m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
	locktest.Lock(t, m)
	generation.Add(1)
	locktest.Unlock(t, m)
	if id := s.Get(locktest.Key); id != "" {
		t.Errorf("the lock is still held by %s", id)
	}
}
