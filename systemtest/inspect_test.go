package systemtest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Inspect names a thousand holders or waiters at most, and does not keep the server.
func TestInspectIsBounded(t *testing.T) {
	s := redistest.Start(t)
	client := s.Client()
	now := time.Now()
	s.Do("SET", locktest.Key, "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a:1", "PX", locktest.Long.Milliseconds())
	for i := range 1500 {
		id := fmt.Sprintf("8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a:%d/web-%d", i+2, i)
		record := fmt.Sprintf("%d %d 1 0 1 w", now.UnixMicro(), locktest.Long.Milliseconds())
		s.Do("ZADD", locktest.Queue, now.UnixMicro()+int64(i), id)
		s.Do("HSET", "warlock:{"+locktest.Key+"}:waiters", id, record)
	}
	sub := s.Client().Subscribe(t.Context(), "warlock:mailbox:8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a")
	t.Cleanup(func() { _ = sub.Close() })
	if _, err := sub.Receive(t.Context()); err != nil {
		t.Fatal(err)
	}
	got := locktest.Inspect(t, client, locktest.Key)
	if len(got.Waiting) != 1000 || got.MoreWaiting != 500 || got.Waiting[999].Owner != "web-999" {
		t.Errorf("%d waiters and %d more, want 1000 and 500", len(got.Waiting), got.MoreWaiting)
	}
	const limit = 5 * time.Millisecond
	best := redistest.Fastest(limit, func() time.Duration {
		s.Do("CONFIG", "RESETSTAT")
		locktest.Inspect(t, client, locktest.Key)
		return scriptTime(t, s)
	})
	t.Logf("Inspect of a lock with 1500 waiters keeps the server for %v", best)
	if best > limit {
		t.Errorf("Inspect keeps the server for %v, want %v at most", best, limit)
	}
}

// scriptTime returns how long the server has taken for a script, on average.
func scriptTime(t *testing.T, s *redistest.Server) time.Duration {
	t.Helper()
	for line := range strings.Lines(fmt.Sprint(s.Do("INFO", "commandstats"))) {
		if _, rest, ok := strings.Cut(line, "cmdstat_evalsha:"); ok {
			var us float64
			_, rest, _ = strings.Cut(rest, "usec_per_call=")
			if _, err := fmt.Sscanf(rest, "%f", &us); err == nil {
				return time.Duration(us * float64(time.Microsecond))
			}
		}
	}
	t.Fatal("the server ran no script")
	return 0
}

// Inspect and List know the locks of all nodes of a cluster.
func TestListOnACluster(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{a.Addr, b.Addr}})
	t.Cleanup(func() { _ = client.Close() })
	k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long)
	const locks = 20
	for i := range locks {
		if err := k.LockContext(locktest.Within(t), fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
		if got := locktest.Inspect(t, client, locktest.Prefix+fmt.Sprint(i)); got.Mode != warlock.ModeWrite {
			t.Errorf("lock %d is %v", i, got.Mode)
		}
	}
	found := make(map[string]bool)
	for status, err := range warlock.List(t.Context(), client, locktest.Prefix+"*") {
		if err != nil {
			t.Fatal(err)
		}
		found[status.Key] = true
	}
	if len(found) != locks || len(a.Keys()) == 0 || len(b.Keys()) == 0 {
		t.Errorf("%d locks were found, want %d, on both nodes", len(found), locks)
	}
	var last error
	part := 0
	for _, last = range warlock.List(t.Context(), a.Client(), "") {
		part++
	}
	if want := "use a redis.ClusterClient"; part < 2 || last == nil || !strings.Contains(last.Error(), want) {
		t.Errorf("the List of one node ends with %v after %d locks, want an error with %q", last, part-1, want)
	}
}
