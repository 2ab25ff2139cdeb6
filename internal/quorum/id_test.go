package quorum

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/bubble"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An attempt after an unlock finds the lock free, although one server is slow
// to release it and another is unreachable.
func TestAttemptWaitsForThePreviousRelease(t *testing.T) {
	inBubble(t, func(t *testing.T, _ []*miniredis.Miniredis, clients []redis.UniversalClient) {
		q := newQuorum(clients, true)
		l, err := q.Lock(q.Senders(direct), "k", 0)
		if err != nil {
			t.Fatal(err)
		}
		first := protocol.Request{ID: q.subscriber.name + ":1", TTL: time.Minute}
		if grant, err := l.Acquire(t.Context(), first); err != nil || !grant.Granted {
			t.Fatalf("Acquire returned %+v, %v", grant, err)
		}
		clients[2].(*redis.Client).AddHook(redistest.BeforeScript(func(cmd redis.Cmder) {
			if redistest.IsVoteReturn(cmd) {
				<-time.After(50 * time.Millisecond)
			}
		}))
		if err := l.NewRelease(first.ID).Try(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := clients[0].Close(); err != nil {
			t.Fatal(err)
		}
		if l, err = q.Lock(q.Senders(direct), "k", 0); err != nil { // a new one, as in a Keyed
			t.Fatal(err)
		}
		second := protocol.Request{ID: q.subscriber.name + ":2", TTL: time.Minute}
		if grant, err := l.Acquire(t.Context(), second); err != nil || !grant.Granted {
			t.Errorf("Acquire returned %+v, %v", grant, err)
		}
	})
}

// inBubble runs test in a synctest bubble, with three in-memory servers and
// their clients.
func inBubble(
	t *testing.T, test func(*testing.T, []*miniredis.Miniredis, []redis.UniversalClient),
) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		var servers []*miniredis.Miniredis
		var clients []redis.UniversalClient
		for range 3 {
			r := bubble.Start()
			t.Cleanup(r.Close)
			servers, clients = append(servers, r.Mini), append(clients, redistest.BubbleClient(r))
		}
		t.Cleanup(func() {
			for _, client := range clients {
				_ = client.Close()
			}
			time.Sleep(time.Minute) // let the clients' goroutines end
		})
		test(t, servers, clients)
	})
}

// A permanent error leaves no ID in the process and no queue position on a server.
func TestPermanentErrorsLeaveNothing(t *testing.T) {
	inBubble(t, func(t *testing.T, servers []*miniredis.Miniredis, clients []redis.UniversalClient) {
		q := newQuorum(clients, true)
		l, err := q.Lock(q.Senders(direct), "k", 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, server := range servers[:2] {
			if _, err := server.Lpush("k", "x"); err != nil {
				t.Fatal(err)
			}
		}
		if err := servers[2].Set("k", "other"); err != nil {
			t.Fatal(err)
		}
		_, err = l.Acquire(t.Context(), protocol.Request{ID: "a:1", TTL: time.Minute, Round: 1})
		if err == nil || !protocol.IsPermanent(err) {
			t.Fatalf("the error is %v", err)
		}
		l.End("a:1")
		redistest.Eventually(t, func() bool {
			q.mu.Lock()
			defer q.mu.Unlock()
			return len(q.ids) == 0 && !servers[2].Exists("warlock:{k}:queue")
		}, "nothing is left")
	})
}

// One request sends each server at most 6 ballots, whatever the replies.
func TestBallotsPerRequestAreBounded(t *testing.T) {
	inBubble(t, func(t *testing.T, servers []*miniredis.Miniredis, clients []redis.UniversalClient) {
		var ballots, fence atomic.Int64
		fence.Store(time.Now().Add(time.Hour).UnixMicro())
		for i, client := range clients {
			client.(*redis.Client).AddHook(redistest.BeforeScript(func(cmd redis.Cmder) {
				if redistest.IsBallot(cmd) && cmd.Name() == "evalsha" {
					_ = servers[i].Set("warlock:{k}:fence", fmt.Sprint(fence.Add(1_000_000)))
					ballots.Add(1)
				}
			}))
		}
		q := newQuorum(clients, true)
		l, err := q.Lock(q.Senders(direct), "k", 0)
		if err != nil {
			t.Fatal(err)
		}
		grant, err := l.Acquire(t.Context(), protocol.Request{ID: "a:1", TTL: time.Minute})
		if err != nil || grant.Granted {
			t.Errorf("Acquire returned %+v, %v", grant, err)
		}
		if n := ballots.Load(); n > 6*3 || n < 6*2 {
			t.Errorf("3 servers received %d ballots", n)
		}
	})
}
