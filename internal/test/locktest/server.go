package locktest

import (
	"context"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The lock that most tests use, and its keys in Redis.
const (
	Prefix  = "invoice:"
	ID      = "42" // for a Keyed
	Key     = Prefix + ID
	Queue   = "warlock:{" + Key + "}:queue"
	Readers = "warlock:{" + Key + "}:readers"
	Waiters = "warlock:{" + Key + "}:waiters"
	Shared  = "warlock:readers" // the value of Key while readers hold it
)

// WaitQueued waits until n waiters are in the Redis queue.
func WaitQueued(t testing.TB, s *redistest.Server, n int) {
	t.Helper()
	redistest.Eventually(t, func() bool { return s.Do("ZCARD", Queue) == int64(n) },
		"%d waiters are queued in Redis", n)
}

// Subscribers returns the number of active subscribers on the server.
func Subscribers(t testing.TB, s *redistest.Server) int {
	t.Helper()
	return len(Channels(t, s))
}

// Channels returns the channels of the active subscribers.
func Channels(t testing.TB, s *redistest.Server) []string {
	t.Helper()
	open, err := s.Admin.PubSubChannels(t.Context(), "warlock:mailbox:*").Result()
	if err != nil {
		t.Fatal(err)
	}
	return open
}

// SubscribedWaiters returns how many waiters have sent a request since their
// subscriber became active, and so sleep until they are notified.
func SubscribedWaiters(s *redistest.Server) (n int) {
	for _, record := range s.Admin.HVals(context.Background(), Waiters).Val() {
		if strings.HasSuffix(record, " 1 r") || strings.HasSuffix(record, " 1 w") {
			n++
		}
	}
	return n
}

// Command returns a function that runs a command through the server's Admin client.
func Command(words ...any) func(*testing.T, *redistest.Server) {
	return func(t *testing.T, s *redistest.Server) { t.Helper(); s.Do(words...) }
}

// Inspect calls warlock.Inspect and fails the test on error.
func Inspect(t *testing.T, client redis.UniversalClient, key string) warlock.Status {
	t.Helper()
	status, err := warlock.Inspect(t.Context(), client, key)
	if err != nil {
		t.Fatal(err)
	}
	return status
}
