package contract_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// manyLocks locks 1200 IDs, a third of them with a hash tag, and unlocks every other
// one. It also starts a waiter behind a plain SET lock, which waits until ctx ends.
func manyLocks(t *testing.T, ctx context.Context, s *redistest.Server) (waits <-chan error) {
	t.Helper()
	k := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.LongTTL)
	for i := range 1200 { // more than a page
		id := fmt.Sprint(i)
		if i%3 == 0 {
			id = "{tagged}:" + id
		}
		if err := k.LockContext(locktest.Context(t), id); err != nil {
			t.Fatal(err)
		}
		if i%2 == 1 {
			k.Unlock(id)
		}
	}
	s.Do("SET", "cache:1", "x", "PX", 60000)
	const plain = "plain:1"
	s.Do("SET", plain, "x", "PX", 60000)
	waits = locktest.Go(func() error {
		return warlock.NewMutex(s.Client(), plain, locktest.LongTTL).LockContext(ctx)
	})
	redistest.Eventually(t, func() bool {
		return s.Do("ZCARD", "warlock:{"+plain+"}:queue").(int64) > 0
	}, "somebody waits for a plain holder")
	return waits
}

// List finds the locks that are held or waited for.
func TestList(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		ctx, cancel := context.WithCancel(t.Context())
		waits := manyLocks(t, ctx, s)
		counts := map[string]int{
			"": 601, "*": 601, "invoice:*": 600, "invoice:{tagged}:*": 200, "plain:?": 1, "cache:*": 0,
		}
		for pattern, want := range redistest.Sample(counts, "", "plain:?", "cache:*") {
			found := make(map[string]bool)
			for status, err := range warlock.List(t.Context(), client, pattern) {
				if err != nil || found[status.Key] || status.Mode != warlock.ModeWrite {
					t.Errorf("%q: %+v, %v", pattern, status, err)
				}
				found[status.Key] = true
			}
			if len(found) != want {
				t.Errorf("%q matches %d locks, want %d", pattern, len(found), want)
			}
		}
		for range warlock.List(t.Context(), client, "") {
			break // the iterator must stop cleanly
		}
		cancel()
		locktest.Wait(t, waits, "it gives up")
	})
}

// List reports why it failed, and for which key.
func TestListFails(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := firstOf(warlock.List(ctx, client, ""))
		if !errors.Is(err, context.Canceled) || errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("with a canceled context: %v", err)
		}
		s.Do("RPUSH", "list", "x")
		s.Do("SET", "warlock:{list}:fence", 1, "PX", 60000)
		status, err := firstOf(warlock.List(t.Context(), client, "list"))
		if err == nil || status.Key != "list" {
			t.Errorf("a key of another type: %+v, %v", status, err)
		}
		if _, err := firstOf(warlock.List(t.Context(), nil, "")); err == nil {
			t.Error("List accepted a nil client")
		}
	})
}

type denialReply string

func (r denialReply) Error() string { return string(r) }
func (denialReply) RedisError()     {}

// When the server denies List, the error says how to fix it.
func TestListIsDenied(t *testing.T) {
	for reply, advice := range map[denialReply]string{
		"NOAUTH Authentication required.":                      "username and password",
		"NOPERM User billing has no permissions to run 'scan'": "needs SCAN",
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := s.Client()
			client.AddHook(redistest.Hook{
				Process: func(context.Context, redis.Cmder, redis.ProcessHook) error {
					return reply
				},
			})
			_, err := firstOf(warlock.List(t.Context(), client, "invoice:*"))
			if err == nil || errors.Is(err, warlock.ErrUnavailable) {
				t.Fatalf("List: %v", err)
			}
			locktest.Contains(t, err.Error(), `"invoice:*"`, string(reply), advice)
		})
	}
}

func firstOf(list iter.Seq2[warlock.Status, error]) (warlock.Status, error) {
	for status, err := range list {
		return status, err
	}
	return warlock.Status{}, nil
}
