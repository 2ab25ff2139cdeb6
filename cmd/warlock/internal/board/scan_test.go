package board

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// fakeScan returns a client that fakes n SCAN pages. Each takes 1 ms and increments
// scanned. The map at places a lock on some pages.
func fakeScan(s *redistest.Server, n uint64, at map[uint64]string, scanned *int) *redis.Client {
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

// The first poll scans for 2 s. Later polls scan for 1/25 of the pause, which
// keeps the server's load below 5%. Locks appear as they are found, and stay.
func TestScanIsSpreadOverPolls(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "a")
		hold(t, s, "b")
		scanned := 0
		client := fakeScan(s, 2050, map[uint64]string{1999: "a", 2020: "b"}, &scanned)
		b := &Board{Client: client, Every: 500 * time.Millisecond}
		for i, want := range []struct {
			pages, searched int
			keys            []string
		}{
			{2000, 2000 * scanCount, []string{"a"}},
			{20, 2020 * scanCount, []string{"a"}},
			{20, 2040 * scanCount, []string{"a", "b"}},
			{10, 0, []string{"a", "b"}},
			{20, 0, []string{"a", "b"}}, // the second pass
		} {
			scanned = 0
			got := poll(t, b)
			if scanned != want.pages || got.Searched != want.searched {
				t.Errorf("poll %d: %d pages, %d keys; want %+v", i, scanned, got.Searched, want)
			}
			wantKeys(t, got, want.keys...)
		}
	})
}

func TestExactKeyNeedsNoScan(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "deploy:api")
		s.Do("SET", "plain", "by hand")
		scanned := 0
		for _, key := range []string{"deploy:api", "plain"} {
			wantKeys(t, poll(t, &Board{Client: fakeScan(s, 1, nil, &scanned), Pattern: key}), key)
		}
		if scanned != 0 {
			t.Errorf("%d pages were scanned", scanned)
		}
	})
}

// A lock's key is recovered from its auxiliary keys, whatever bytes it contains.
func TestKeysOfAllKinds(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		want := []string{"a{b}c", "plain", "{tag}", "warlock", "x{", "a}b", "a{}b}"}
		if s.Mini == nil { // miniredis patterns do not match a newline
			want = append(want, "k\n\xff")
		}
		for _, key := range want {
			hold(t, s, key)
		}
		slices.Sort(want)
		wantKeys(t, poll(t, &Board{Client: s.Client()}), want...)
	})
}

func TestCluster(t *testing.T) {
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
		wantKeys(t, poll(t, &Board{Client: client}), "a", "b")
	})
}
