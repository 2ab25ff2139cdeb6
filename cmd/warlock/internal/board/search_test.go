package board

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// crowd fills s with so many keys that are no locks.
func crowd(s *redistest.Server, n int) {
	const atOnce = 10_000 // a script that takes long on a busy machine has the server answer BUSY
	for from := 0; from < n; from += atOnce {
		s.Do("EVAL", `for i = ARGV[1], ARGV[2] do redis.call('SET', 'other:' .. i, i) end`, 0,
			from+1, min(from+atOnce, n))
	}
}

// Beside many other keys, locks show up as they are found, and stay. Each look goes on
// where the last one ended.
func TestSearchGoesOn(t *testing.T) {
	t.Parallel()
	const others, locks = 50 * pageKeys, 20
	s := redistest.Start(t)
	crowd(s, others)
	for i := range locks {
		hold(t, s, "lock:"+strconv.Itoa(i))
	}
	// After the first look, each has time for one page.
	b := &Board{Client: s.Client(), search: newSearch("")}
	early, shown := false, 0
	for n := 1; ; n++ {
		got := look(t, b)
		if len(got.Locks) < shown {
			t.Fatalf("look %d shows %d locks, and the one before %d", n, len(got.Locks), shown)
		}
		shown = len(got.Locks)
		if got.Searched == 0 {
			break
		}
		if got.Searched != n*pageKeys || n > 2*others/pageKeys {
			t.Fatalf("after %d looks, %d keys are searched", n, got.Searched)
		}
		early = early || shown > 0
	}
	if shown != locks || !early {
		t.Errorf("%d locks are found, want %d; some before the end: %v", shown, locks, early)
	}
	if got := look(t, b); len(got.Locks) != locks || got.Searched != 0 {
		t.Errorf("the next search begins with %d locks, %d keys searched", len(got.Locks), got.Searched)
	}
}

// The first look finds all locks beside many other keys.
func TestFirstLookIsWhole(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	crowd(s, 50*pageKeys)
	hold(t, s, "a")
	hold(t, s, "b")
	b := &Board{Client: s.Client()}
	if got := look(t, b); len(got.Locks) != 2 || got.Searched != 0 {
		t.Errorf("found %v, %d keys searched", keys(got), got.Searched)
	}
	if got := look(t, b); len(got.Locks) != 2 || got.Searched != 0 || len(b.search.at) == 0 {
		t.Errorf("the second look found %v, and searched all keys again", keys(got))
	}
}

// A server with many keys hardly notices that somebody watches its locks.
func TestLooksLeaveTheServerAlone(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	crowd(s, 200*pageKeys)
	hold(t, s, "k")
	used := func() (seconds float64) {
		for _, field := range []string{"used_cpu_user", "used_cpu_sys"} {
			part, _ := strconv.ParseFloat(s.Info(field), 64)
			seconds += part
		}
		return seconds
	}
	b := &Board{Client: s.Client(), Every: 500 * time.Millisecond}
	ctx, stop := context.WithCancel(t.Context())
	look(t, b) // the first one searches all
	before, began, looks := used(), time.Now(), 0
	b.Run(ctx, func(got Snapshot) {
		if looks++; got.Err != nil {
			t.Error(got.Err)
		}
		if looks == 9 { // after 8 pauses
			stop()
		}
	})
	if part := (used() - before) / time.Since(began).Seconds(); part > 0.05 {
		t.Errorf("%d looks took %.1f %% of a core of the server", looks, 100*part)
	}
}

// A pattern that is a key needs no search.
func TestPatternThatIsAKey(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	crowd(s, 10*pageKeys)
	hold(t, s, "deploy:api")
	s.Do("SET", "plain", "by hand")
	for _, key := range []string{"deploy:api", "plain"} {
		got := look(t, &Board{Client: s.Client(), Pattern: key})
		if !slices.Equal(keys(got), []string{key}) || got.Searched != 0 {
			t.Errorf("%s: %v, %d keys searched", key, keys(got), got.Searched)
		}
	}
}

// The names of what stands beside a lock lead back to its key, whatever that is.
func TestKeysOfAllKinds(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	want := []string{"a{b}c", "k\n\xff", "plain", "{tag}", "warlock", "x{"}
	for _, key := range want {
		hold(t, s, key)
	}
	got := keys(look(t, &Board{Client: s.Client()}))
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		t.Errorf("found %q, want %q", got, want)
	}
}

func TestLocksOfACluster(t *testing.T) {
	t.Parallel()
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{a.Addr, b.Addr}})
	t.Cleanup(func() { _ = client.Close() })
	for _, key := range []string{"a", "b", "c", "d"} { // on both nodes
		lock(t, client, key)
	}
	got := look(t, &Board{Client: client})
	if len(got.Locks) != 4 || got.Searched != 0 {
		t.Errorf("found %v, %d keys searched", keys(got), got.Searched)
	}
}
