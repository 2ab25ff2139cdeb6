package doctest

import (
	"errors"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests check what the guide says about its scripts, on a real server. TestGuidePrograms
// runs the programs around them.

// guideScript returns the script that a program in the guide assigns to name.
func guideScript(t *testing.T, name string) *redis.Script {
	t.Helper()
	pattern := regexp.MustCompile("var " + name + " = redis.NewScript\\(`([^`]*)`")
	m := pattern.FindStringSubmatch(read(t, docs+"guide.md"))
	if m == nil {
		t.Fatalf("the guide has no script %s", name)
	}
	return redis.NewScript(m[1])
}

// accepts runs a script of the guide and reports whether it wrote.
func accepts(t *testing.T, s *redistest.Server, script string, keys []string, args ...any) bool {
	t.Helper()
	ok, err := guideScript(t, script).Run(t.Context(), s.Admin, keys, args...).Bool()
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

func TestRecipeTokenKeepsAllDigits(t *testing.T) {
	s := redistest.Start(t)
	for _, c := range []struct {
		token   int64
		rounded string
	}{
		{1798401648123449, "1.7984016481234e+15"}, // down: a stale token would pass
		{1798401648123451, "1.7984016481235e+15"}, // up: the token itself would not
		{1<<53 - 1, "9.007199254741e+15"},
	} {
		for _, format := range []string{"tostring", "cjson.encode"} {
			got := s.Do("EVAL", "return "+format+"(tonumber(ARGV[1]))", 0, c.token)
			if got != c.rounded {
				t.Errorf("%s(%d) = %v, want %s", format, c.token, got, c.rounded)
			}
		}

		keys := []string{strconv.FormatInt(c.token, 10)}
		for i, step := range []struct {
			token int64
			want  bool
		}{{c.token - 1, true}, {c.token, true}, {c.token, true}, {c.token - 1, false}} {
			if got := accepts(t, s, "setFenced", keys, step.token, i); got != step.want {
				t.Errorf("write %d, with token %d: %v, want %v", i, step.token, got, step.want)
			}
		}
	}
}
