package contract_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests, new connections are read-only too. See promise_stale_pool_test.go for a former
// master that only the pooled ones lead to.

// readOnlyClient returns a client that has found out that its server is read-only.
func readOnlyClient(t *testing.T, s *redistest.Server) *redis.Client {
	client := s.Client()
	locktest.LockOnce(t, mutexOf(client))
	s.Link.DemoteForGood()
	mustMatch(t, tryLockErr(mutexOf(client).TryLockContext)(t.Context()), warlock.ErrUnavailable)
	return client
}

// Calls report the server's error, however soon they give up. A second after the recovery, they are
// as fast as ever.
func TestReadOnlyServerThatRecovers(t *testing.T) {
	const patience, interval = 30 * time.Millisecond, 70 * time.Millisecond
	for name, c := range map[string]struct {
		way        string
		newContext func(*testing.T, time.Duration) context.Context
		patience   time.Duration
	}{
		"try":      {"TryDo", deadlineIn, time.Minute},
		"batch":    {"DoAll", deadlineIn, time.Second},
		"deadline": {"Mutex", deadlineIn, patience},
		"canceled": {"Mutex", canceledIn, patience},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				lock := lockWith(c.way, readOnlyClient(t, s))
				call := func(id string) error { return lock(c.newContext(t, c.patience), id, noWork) }
				callEvery(interval, time.Second, func(id string) {
					locktest.Contains(t, fmt.Sprint(call(id)), "READONLY")
				})
				s.Link.Promote()
				callEvery(interval, time.Second, func(id string) { _ = call(id) }) // it may fail
				callEvery(interval, time.Second, func(id string) {
					takesAtMost(t, 0, "a call", func() { mustMatch(t, call(id), nil) })
				})
			})
		})
	}
}

// No request has noticed the recovery yet, and the calls have little time.
func TestHurriedCallsAfterAQuietRecovery(t *testing.T) {
	const calls, roundTrip = 5, 30 * time.Millisecond
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := readOnlyClient(t, s)
		s.Link.Promote()
		redistest.FillPools(t, client, calls, 0)
		s.Link.SetDelay(roundTrip / 2)
		time.Sleep(time.Second)
		callEvery(time.Nanosecond, calls*time.Nanosecond, func(id string) {
			mustMatch(t, lockWith("Mutex", client)(deadlineIn(t, roundTrip*3/2), id, noWork), nil)
		})
	})
}

// A call that is canceled before it notices the recovery does not fail one that shares its request.
func TestCanceledCallOnARecoveredServer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := mutexOf(readOnlyClient(t, s))
		s.Link.Promote()
		first := goCall(canceledIn(t, 50*time.Millisecond), m.LockContext)
		time.Sleep(25 * time.Millisecond)
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), nil)
		mustMatch(t, <-first, context.Canceled)
		locktest.Unlock(t, m)
	})
}

// The server is read-only for half the TTL, and so rejects several attempts at each renewal.
func TestLeasesOutliveAReadOnlyServer(t *testing.T) {
	for _, way := range []string{"Mutex", "Keyed"} {
		t.Run(way, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				release := lockWith(way, s.Client(locktest.NoRetries)).hold(t, 20)
				time.Sleep(staleTTL / 2)
				s.Link.DemoteForGood()
				time.Sleep(staleTTL / 2)
				s.Link.Promote()
				time.Sleep(staleTTL)
				release()
			})
		})
	}
}

// A former master goes on to load its new master's data. Calls report that without delay.
func TestReadOnlyServerThatFailsInAnotherWay(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		try := lockWith("TryDo", readOnlyClient(t, s))
		s.Link.SetError("LOADING Redis is loading the dataset in memory")
		takesAtMost(t, time.Second, "50 tries", func() {
			callEvery(time.Microsecond, 50*time.Microsecond, func(id string) {
				mustMatch(t, try(t.Context(), id, noWork), warlock.ErrUnavailable)
			})
		})
		s.Link.SetError("")
		s.Link.Promote()
	})
}

// The other two servers disagree, so the refusal depends on the one that is read-only. If it has
// been so from the start, the quorum has yet to read its epoch.
func TestQuorumDoesNotWaitForAReadOnlyServer(t *testing.T) {
	for _, fromStart := range []bool{false, true} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			servers, clients := staleServers(t, s, "quorum")
			for _, s := range servers {
				s.Link.SetDelay(0)
			}
			if fromStart {
				s.Link.DemoteForGood()
			}
			m := warlock.NewQuorumMutex(clients, locktest.Key, staleTTL, silently)
			locktest.LockOnce(t, m)
			time.Sleep(time.Second)
			s.Link.DemoteForGood()
			servers[1].Do("SET", locktest.Key, "another:1")
			for range 10 {
				began := time.Now()
				if m.TryLock() || time.Since(began) > 50*time.Millisecond {
					t.Fatalf("TryLock has succeeded or waited: it took %v", time.Since(began))
				}
			}
		})
	}
}
