package locktest

import (
	"context"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The lock that most tests use, and what Redis has of it.
const (
	Prefix  = "invoice:"
	ID      = "42" // of a Keyed
	Key     = Prefix + ID
	Queue   = "warlock:{" + Key + "}:queue"
	Readers = "warlock:{" + Key + "}:readers"
	Waiters = "warlock:{" + Key + "}:waiters"
	Shared  = "warlock:readers" // what the key holds while readers do
)

// WaitQueued waits until n wait in Redis.
func WaitQueued(t testing.TB, s *redistest.Server, n int) {
	t.Helper()
	redistest.Eventually(t, func() bool { return s.Do("ZCARD", Queue) == int64(n) }, "%d wait in Redis", n)
}

// Subscribers returns how many mailboxes are open on the server.
func Subscribers(t testing.TB, s *redistest.Server) int {
	t.Helper()
	return len(Channels(t, s))
}

// Channels returns the channels of the mailboxes that are open on the server.
func Channels(t testing.TB, s *redistest.Server) []string {
	t.Helper()
	open, err := s.Admin.PubSubChannels(t.Context(), "warlock:mailbox:*").Result()
	if err != nil {
		t.Fatal(err)
	}
	return open
}

// SubscribedWaiters returns how many waiters have asked since their mailboxes were open,
// and so sleep until they are told.
func SubscribedWaiters(s *redistest.Server) (n int) {
	for _, note := range s.Admin.HVals(context.Background(), Waiters).Val() {
		if strings.HasSuffix(note, " 1 r") || strings.HasSuffix(note, " 1 w") {
			n++
		}
	}
	return n
}

// Command returns a function that has the administrator run a command.
func Command(words ...any) func(*testing.T, *redistest.Server) {
	return func(t *testing.T, s *redistest.Server) { t.Helper(); s.Do(words...) }
}

// Inspect returns what warlock.Inspect says of key.
func Inspect(t *testing.T, client redis.UniversalClient, key string) warlock.Status {
	t.Helper()
	status, err := warlock.Inspect(t.Context(), client, key)
	if err != nil {
		t.Fatal(err)
	}
	return status
}
