package doctest

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests check what the examples say about their scripts, on a real server.

// accepts runs a script of an example and reports whether it wrote.
func accepts(t *testing.T, s *redistest.Server, script string, keys []string, args ...any) bool {
	t.Helper()
	examples := read(t, root+"example_owner_test.go") + read(t, root+"example_token_test.go")
	source := find(t, examples, "var "+script+" = redis.NewScript\\(`([^`]*)`")
	ok, err := s.Admin.Eval(t.Context(), source, keys, args...).Bool()
	fatalIf(t, err)
	return ok
}

func TestRecipeOwnerAcceptsOnlyExclusiveLocks(t *testing.T) {
	s := redistest.Start(t)
	for _, c := range []struct {
		name   string
		option warlock.Option
		want   bool
	}{
		{"writer", warlock.WithOwner("any: öwner %"), true},
		{"reader", warlock.WithShared(), false},
		{"permit", warlock.WithLimit(1), false},
	} {
		lock, err := warlock.Acquire(t.Context(), s.Client(), c.name, time.Hour, c.option)
		fatalIf(t, err)
		keys := []string{c.name, "total"}
		if got := accepts(t, s, "setIfOwner", keys, lock.ID(), 1); got != c.want {
			t.Errorf("the script accepts a %s: %v, want %v", c.name, got, c.want)
		}
		fatalIf(t, lock.Release(t.Context()))
	}
}

// A retained lock keeps its ID for the next holder, unless the ID was read.
func TestRecipeOwnerRejectsEarlierHolders(t *testing.T) {
	s := redistest.Start(t)
	keys := []string{"lock", "total"}
	mu := warlock.NewMutex(s.Client(), keys[0], time.Hour, warlock.WithRetention(time.Hour))
	for range 3 { // starts the retention
		mu.Lock()
		fatalIf(t, mu.UnlockContext(t.Context()))
	}
	mu.Lock()
	id := mu.Lease().ID()
	if !accepts(t, s, "setIfOwner", keys, id, 1) {
		t.Error("the holder of a retained lock was rejected")
	}
	mu.Unlock()

	mu.Lock()
	if accepts(t, s, "setIfOwner", keys, id, 2) {
		t.Error("an earlier holder was accepted")
	}
	mu.Unlock()
	fatalIf(t, mu.Yield(t.Context()))
}

func TestRecipeWatchAbortsAtRenewal(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		const key, ttl = "lock", 30 * time.Second
		ctx, client := t.Context(), s.Client()
		lock, err := warlock.Acquire(ctx, client, key, ttl)
		fatalIf(t, err)
		writeAfter := func(d time.Duration) error {
			return client.Watch(ctx, func(tx *redis.Tx) error {
				time.Sleep(d)
				_, err := tx.TxPipelined(ctx, func(p redis.Pipeliner) error {
					return p.Set(ctx, "total", 1, 0).Err()
				})
				return err
			}, key)
		}

		if err := writeAfter(time.Second); err != nil {
			t.Errorf("before the first renewal: %v", err)
		}
		if err := writeAfter(ttl / 3); !errors.Is(err, redis.TxFailedErr) {
			t.Errorf("across a renewal: %v, want an aborted transaction", err)
		}
		fatalIf(t, lock.Release(ctx)) // the lease was never lost
	})
}

// Lua prints 14 digits of a number. That would round the first token down, so that a stale one
// passes, and the second up, so that it rejects itself.
func TestRecipeTokenKeepsAllDigits(t *testing.T) {
	s := redistest.Start(t)
	for _, token := range []int64{1798401648123449, 1798401648123451, 1<<53 - 1} {
		keys := []string{strconv.FormatInt(token, 10)}
		for i, step := range []struct {
			token int64
			want  bool
		}{{token - 1, true}, {token, true}, {token, true}, {token - 1, false}} {
			if got := accepts(t, s, "setFenced", keys, step.token, i); got != step.want {
				t.Errorf("write %d, with token %d: %v, want %v", i, step.token, got, step.want)
			}
		}
	}
}
