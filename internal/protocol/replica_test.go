package protocol_test

import (
	"errors"
	"net"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
	"github.com/warlock-go/warlock/internal/test/sendtest"
)

// A connection may lead to a master that was demoted. Its data may be stale, so it must not
// refuse a lock or report it as lost.
func TestReplicaDoesNotRefuse(t *testing.T) {
	t.Parallel()
	master, replica := redistest.StartIfConfigured(t), redistest.Start(t)
	client := replica.Client(func(o *redis.Options) { o.MaxRetries = -1 })
	locks := []*protocol.Lock{
		waitedFor(t, client, "written", protocol.Write),
		waitedFor(t, client, "read", protocol.Read),
		waitedFor(t, client, "read, no waiter", protocol.Read),
	}
	replica.Do("DEL", "warlock:{read, no waiter}:queue")
	host, port, err := net.SplitHostPort(master.Addr)
	if err != nil {
		t.Fatal(err)
	}
	// The master never accepts the replica, so the replica keeps its data.
	replica.Do("CONFIG", "SET", "masterauth", "wrong")
	master.Do("CONFIG", "SET", "requirepass", "secret")
	replica.Do("REPLICAOF", host, port)
	for _, l := range locks {
		_, tried := l.Acquire(t.Context(), protocol.Request{ID: id(1, 9), TTL: ttl})
		for what, err := range map[string]error{
			"try":     tried,
			"renew":   l.Extend(t.Context(), id(1, 9), ttl),
			"release": l.NewRelease(id(1, 9)).Try(t.Context()),
		} {
			if err == nil || errors.Is(err, protocol.ErrNotHeld) || protocol.IsPermanent(err) {
				t.Errorf("%s of %s: %v, want a transient error", what, l.Key(), err)
			}
		}
	}
}

// waitedFor returns a lock that is held in mode, and for which a writer waits.
func waitedFor(t *testing.T, client *redis.Client, key string, mode protocol.Mode) *protocol.Lock {
	l, err := protocol.New(direct(client), key)
	if err != nil {
		t.Fatal(err)
	}
	for i, r := range []protocol.Request{
		{ID: id(1, 1), TTL: time.Hour, Mode: mode}, {ID: id(1, 2), TTL: time.Hour, Round: 1},
	} {
		if g, err := l.Acquire(t.Context(), r); err != nil || g.Granted != (i == 0) {
			t.Fatalf("%s: %+v, %v", r.ID, g, err)
		}
	}
	return l
}

func TestReplicaDoesNotRefuseABatch(t *testing.T) {
	t.Parallel()
	port := redistest.FreePort(t)
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		b := newBatcher(t, s)
		b.each(2, acquireCall)
		s.Do("REPLICAOF", "127.0.0.1", port) // nothing listens there, so it keeps its data
		defer s.Do("REPLICAOF", "NO", "ONE")
		refused := tryWith("READONLY")
		sendtest.Together(t.Context(), b.serve(0, refused), b.serve(1, refused))
	})
}
