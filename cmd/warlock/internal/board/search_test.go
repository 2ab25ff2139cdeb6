package board

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// crowded returns a client to which s seems to have n pages of keys. Each page takes a
// millisecond, and adds one to scanned. at has the key of a lock for some pages.
func crowded(s *redistest.Server, n uint64, at map[uint64]string, scanned *int) *redis.Client {
	client := s.Client()
	client.AddHook(redistest.Hook{Pipeline: func(
		ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook,
	) error {
		page, ok := cmds[0].(*redis.ScanCmd)
		if !ok {
			return next(ctx, cmds)
		}
		time.Sleep(time.Millisecond)
		*scanned++
		cursor := page.Args()[1].(uint64)
		var names []string
		if key := at[cursor]; key != "" {
			names = []string{"warlock:{" + key + "}:fence"}
		}
		page.SetVal(names, (cursor+1)%n)
		return nil
	}})
	return client
}

// The first look searches for 2 s. Each later one continues for a 25th of the pause, which
// keeps the server's load below 5 %. Locks appear as they are found, and stay.
func TestSearchIsSpreadOverLooks(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "a")
		hold(t, s, "b")
		scanned := 0
		client := crowded(s, 2050, map[uint64]string{1999: "a", 2020: "b"}, &scanned)
		b := &Board{Client: client, Every: 500 * time.Millisecond}
		for i, want := range []struct {
			pages, searched int
			keys            []string
		}{
			{2000, 2000 * pageKeys, []string{"a"}},
			{20, 2020 * pageKeys, []string{"a"}},
			{20, 2040 * pageKeys, []string{"a", "b"}},
			{10, 0, []string{"a", "b"}},
			{20, 0, []string{"a", "b"}}, // the second pass
		} {
			scanned = 0
			got := look(t, b)
			if scanned != want.pages || got.Searched != want.searched {
				t.Errorf("look %d: %d pages, %d keys searched; want %+v", i, scanned, got.Searched, want)
			}
			wantKeys(t, got, want.keys...)
		}
	})
}

func TestPatternThatIsAKeyNeedsNoSearch(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "deploy:api")
		s.Do("SET", "plain", "by hand")
		scanned := 0
		for _, key := range []string{"deploy:api", "plain"} {
			wantKeys(t, look(t, &Board{Client: crowded(s, 1, nil, &scanned), Pattern: key}), key)
		}
		if scanned != 0 {
			t.Errorf("%d pages were scanned", scanned)
		}
	})
}

// The names of a lock's other keys lead back to its key, whatever bytes that has.
func TestKeysOfAllKinds(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		want := []string{"a{b}c", "plain", "{tag}", "warlock", "x{"}
		if s.Mini == nil { // the patterns of miniredis match no newline
			want = append(want, "k\n\xff")
		}
		for _, key := range want {
			hold(t, s, key)
		}
		slices.Sort(want)
		wantKeys(t, look(t, &Board{Client: s.Client()}), want...)
	})
}

func TestLocksOfACluster(t *testing.T) {
	t.Parallel()
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	for server, key := range map[*redistest.Server]string{a: "b", b: "a"} { // by their slots
		hold(t, server, key)
	}
	redistest.Bubble(t, func(t *testing.T) {
		client := redis.NewClusterClient(&redis.ClusterOptions{
			Addrs: []string{a.Addr, b.Addr}, Dialer: redistest.DialWithoutTimeouts,
		})
		defer client.Close()
		wantKeys(t, look(t, &Board{Client: client}), "a", "b")
	})
}
