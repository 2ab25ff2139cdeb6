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
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A try that follows an unlock finds the lock free, though one server is slow with the release, and
// another is away.
func TestATryDoesNotMeetTheReleaseBeforeIt(t *testing.T) {
	inBubble(t, func(t *testing.T, _ []*miniredis.Miniredis, clients []redis.UniversalClient) {
		q := newQuorum(clients, true)
		l, err := q.Lock(q.Senders(send.Direct), "k")
		if err != nil {
			t.Fatal(err)
		}
		first := protocol.Request{ID: q.mailbox.name + ":1", TTL: time.Minute}
		if grant, err := l.Acquire(t.Context(), first); err != nil || !grant.Granted {
			t.Fatalf("the answer is %+v, %v", grant, err)
		}
		clients[2].(*redis.Client).AddHook(redistest.Before(func(cmd redis.Cmder) {
			if redistest.IsVoteReturn(cmd) {
				<-time.After(50 * time.Millisecond)
			}
		}))
		if err := l.NewRelease(first.ID, 0).Try(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := clients[0].Close(); err != nil {
			t.Fatal(err)
		}
		if l, err = q.Lock(q.Senders(send.Direct), "k"); err != nil { // as a Keyed has it anew
			t.Fatal(err)
		}
		second := protocol.Request{ID: q.mailbox.name + ":2", TTL: time.Minute}
		if grant, err := l.Acquire(t.Context(), second); err != nil || !grant.Granted {
			t.Errorf("the answer is %+v, %v", grant, err)
		}
	})
}

// inBubble runs test in a bubble of testing/synctest, with three servers in memory and a
// client of each.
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
			servers, clients = append(servers, r.Mini), append(clients, r.Client())
		}
		t.Cleanup(func() {
			for _, client := range clients {
				_ = client.Close()
			}
			time.Sleep(time.Minute) // goroutines of the clients end
		})
		test(t, servers, clients)
	})
}

// A request that fails for good leaves nothing behind: no ID here, and no place on a server.
func TestFinalErrorsLeaveNothing(t *testing.T) {
	inBubble(t, func(t *testing.T, servers []*miniredis.Miniredis, clients []redis.UniversalClient) {
		q := newQuorum(clients, true)
		l, err := q.Lock(q.Senders(send.Direct), "k")
		if err != nil {
			t.Fatal(err)
		}
		for _, server := range servers[:2] {
			if _, err := server.Lpush("k", "x"); err != nil {
				t.Fatal(err)
			}
		}
		if err := servers[2].Set("k", "of another"); err != nil {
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

// A request asks each server 6 times at most, whatever the servers answer.
func TestBallotsOfARequestAreFew(t *testing.T) {
	inBubble(t, func(t *testing.T, servers []*miniredis.Miniredis, clients []redis.UniversalClient) {
		var ballots, fence atomic.Int64
		fence.Store(time.Now().Add(time.Hour).UnixMicro())
		for i, client := range clients {
			client.(*redis.Client).AddHook(redistest.Before(func(cmd redis.Cmder) {
				if redistest.IsBallot(cmd) && cmd.Name() == "evalsha" {
					_ = servers[i].Set("warlock:{k}:fence", fmt.Sprint(fence.Add(1_000_000)))
					ballots.Add(1)
				}
			}))
		}
		q := newQuorum(clients, true)
		l, err := q.Lock(q.Senders(send.Direct), "k")
		if err != nil {
			t.Fatal(err)
		}
		grant, err := l.Acquire(t.Context(), protocol.Request{ID: "a:1", TTL: time.Minute})
		if err != nil || grant.Granted {
			t.Errorf("the answer is %+v, %v", grant, err)
		}
		if n := ballots.Load(); n > 6*3 || n < 6*2 {
			t.Errorf("3 servers were asked %d times", n)
		}
	})
}
