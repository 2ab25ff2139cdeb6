package systemtest

import (
	"context"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A server's clock leaps ahead and ends a lease there. The server has the lease again after the
// next renewal, although readers of 12 processes wait. So when a
// second clock leaps, nobody else gets the lock.
func TestPromiseALostLeaseComesBackSoon(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl, readers = 6 * time.Second, 12
	var s servers
	for range 3 {
		s = append(s, redistest.StartWithClock(t))
	}
	keyed := func() *warlock.Keyed {
		return warlock.NewQuorumKeyed(s.clients(), "k:", ttl, warlock.QuorumPersistent())
	}
	writer := keyed()
	writer.Lock("1")
	lease := writer.Lease("1")
	has := func(server *redistest.Server) func() bool {
		return func() bool { return server.Get("k:1") == lease.ID() }
	}
	for _, server := range s {
		redistest.Eventually(t, has(server), "the server has the lease")
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for range readers {
		k := keyed()
		go func() {
			if k.RLockContext(ctx, "1") == nil && lease.Context().Err() == nil {
				t.Error("two hold the lock")
			}
		}()
		<-time.After(ttl / 3 / readers) // so that one of them asks at any time
	}
	for _, server := range s[:2] {
		awaitRenewal(t, server, "k:1")
		server.SetClock(time.Minute)
		lost := locktest.Stopwatch(t)
		redistest.Eventually(t, has(server), "the server has the lease again")
		if took := lost(); took > ttl/2 { // a third, and what a busy machine needs
			t.Errorf("the server has the lease again after %v", took)
		}
	}
	if lease.Context().Err() != nil {
		t.Error("the lease is lost")
	}
}

// awaitRenewal waits until the lease of a key is renewed on a server.
func awaitRenewal(t *testing.T, s *redistest.Server, key string) {
	t.Helper()
	last := s.TTL(key)
	redistest.Eventually(t, func() bool {
		before := last
		last = s.TTL(key)
		return last > before
	}, "the lease is renewed")
}
