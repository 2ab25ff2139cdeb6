package quorum_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/bubble"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// voters are the servers of a quorum, in a bubble.
type voters []*bubble.Redis

// inBubble runs a test in a bubble with 3 servers.
func inBubble(t *testing.T, test func(t *testing.T, v voters)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		var v voters
		for range 3 {
			r := bubble.Start()
			t.Cleanup(r.Close)
			v = append(v, r)
		}
		t.Cleanup(func() { time.Sleep(2 * frozen) }) // all goroutines end
		test(t, v)
	})
}

// frozen is for how long a server does not answer that is frozen.
const frozen = time.Hour

// process returns the locks of a process of its own. before is called before each script that
// the process sends to a server.
func (v voters) process(
	t *testing.T, ttl time.Duration, before func(server int, script redis.Cmder),
) *warlock.Keyed {
	var clients []redis.UniversalClient
	for i, r := range v {
		c := r.Client()
		c.AddHook(redistest.Before(func(script redis.Cmder) { before(i, script) }))
		t.Cleanup(func() { _ = c.Close() })
		clients = append(clients, c)
	}
	return warlock.NewQuorumKeyed(clients, "k:", ttl, warlock.QuorumPersistent(),
		warlock.WithLogger(slog.New(slog.DiscardHandler)))
}

// Processes that wait take turns on a server that does not have the lease. They do not wake each
// other for that: nobody can win a majority.
func TestPromiseWaitersLeaveALostServerAlone(t *testing.T) {
	inBubble(t, func(t *testing.T, v voters) {
		const ttl, waiters = 6 * time.Second, 12
		var cut atomic.Bool
		holder := v.process(t, ttl, func(server int, _ redis.Cmder) {
			if server == 0 && cut.Load() {
				<-time.After(frozen)
			}
		})
		holder.Lock("1")
		time.Sleep(time.Second)
		defer cut.Store(false)
		cut.Store(true) // so the holder cannot tell the server of its lease
		var sent atomic.Int64
		ctx, cancel := context.WithCancel(t.Context())
		for range waiters {
			p := v.process(t, ttl, func(int, redis.Cmder) { sent.Add(1) })
			go func() {
				if p.RLockContext(ctx, "1") == nil {
					t.Error("two hold the lock")
				}
			}()
			time.Sleep(ttl / 3 / waiters)
		}
		v[0].Mini.Del("k:1")
		sent.Store(0)
		// Each asks all servers 3 times in a ttl, and gives a vote back. That leaves room for half more.
		const most = waiters * 3 * (3 + 1) * 3 / 2
		for end := time.Now().Add(ttl); time.Now().Before(end) && sent.Load() <= most; {
			time.Sleep(time.Millisecond)
		}
		if n := sent.Load(); n > most {
			t.Errorf("%d waiters have sent %d requests within a ttl", waiters, n)
		}
		cancel()
		holder.Unlock("1")
	})
}

// Two waiters have a vote each, and the third server is frozen. They do not wait for it.
func TestSplitVotesBesideAFrozenServer(t *testing.T) {
	inBubble(t, func(t *testing.T, v voters) {
		const ttl = time.Minute
		var freezes atomic.Bool
		process := func(far int) *warlock.Keyed {
			return v.process(t, ttl, func(server int, _ redis.Cmder) {
				switch {
				case server == 2 && freezes.Load():
					<-time.After(frozen)
				case server == far:
					<-time.After(time.Millisecond)
				}
			})
		}
		a, b := process(0), process(1)
		for _, k := range []*warlock.Keyed{a, b} { // they know the servers
			k.Lock("1")
			k.Unlock("1")
		}
		time.Sleep(time.Second)
		defer freezes.Store(false)
		freezes.Store(true)
		began, locked := time.Now(), make(chan time.Duration, 2)
		for _, k := range []*warlock.Keyed{a, b} {
			go func() {
				k.Lock("1")
				locked <- time.Since(began)
				k.Unlock("1")
			}()
		}
		for range 2 {
			if took := <-locked; took > 100*time.Millisecond {
				t.Errorf("a waiter has the lock after %v", took)
			}
		}
	})
}
