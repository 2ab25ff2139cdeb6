package contract_test

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Inspect reports who holds a lock, and changes nothing.
func TestInspect(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		got := locktest.Inspect(t, client, locktest.Key)
		if got.Mode != warlock.ModeFree || got.Key != locktest.Key || got.Holders != nil {
			t.Errorf("an unused key: %+v", got)
		}
		f := newLocker(s.Client(), locktest.LongTTL, warlock.WithOwner("api 7%/4711"))
		lease := locktest.MustLock(t, f)
		before := slices.Sorted(slices.Values(s.Keys()))
		got = locktest.Inspect(t, client, locktest.Key)
		if after := slices.Sorted(slices.Values(s.Keys())); !slices.Equal(before, after) {
			t.Errorf("the keys were %q and are %q", before, after)
		}
		want := warlock.ModeWrite
		if f.IsReader() {
			want = warlock.ModeRead
		}
		if got.Mode != want || got.Fence != lease.Fence() || len(got.Holders) != 1 || got.Waiting != nil {
			t.Fatalf("a held lock: %+v", got)
		}
		h := got.Holders[0]
		if h.ID != lease.ID() || h.Owner != "api 7%/4711" || h.Remaining != locktest.LongTTL {
			t.Errorf("the holder: %+v", h)
		}
		locktest.MustUnlock(t, f)
		if got := locktest.Inspect(t, client, locktest.Key); got.Mode != warlock.ModeFree ||
			got.Fence != lease.Fence() {
			t.Errorf("a free lock: %+v", got)
		}
	})
}

// Inspect handles locks held by other programs and values that are not locks.
func TestInspectForeignValues(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		s.Do("SET", locktest.Key, "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a/root", "PX", 5000)
		got := locktest.Inspect(t, client, locktest.Key)
		if got.Mode != warlock.ModeWrite || len(got.Holders) != 1 || got.Holders[0].Owner != "" ||
			got.Holders[0].Remaining != 5*time.Second {
			t.Errorf("a plain holder: %+v", got)
		}
		s.Do("SET", locktest.Key, strings.Repeat("x", 1<<20))
		if got = locktest.Inspect(t, client, locktest.Key); got.Holders[0].Remaining >= 0 ||
			len(got.Holders[0].ID) > 4096 {
			t.Errorf("a long value without a TTL: %v, %d bytes",
				got.Holders[0].Remaining, len(got.Holders[0].ID))
		}
		s.Do("SET", locktest.Key, "warlock:readers")
		if got = locktest.Inspect(t, client, locktest.Key); got.Mode != warlock.ModeWrite {
			t.Errorf("a plain value that names readers: %+v", got)
		}
		s.Do("DEL", locktest.Key)
		s.Do("RPUSH", locktest.Key, "x")
		_, err := warlock.Inspect(t.Context(), client, locktest.Key)
		mustNotMatch(t, err, warlock.ErrUnavailable)
		locktest.Contains(t, err.Error(), locktest.Key)
	})
}

// Inspect lists the waiters in order and omits dead ones.
func TestInspectListsWaiters(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for range 2 {
			locktest.RLock(t, locktest.NewRW(s, locktest.LongTTL))
		}
		go locktest.NewRW(s, locktest.LongTTL, warlock.WithOwner("first")).LockContext(t.Context())
		time.Sleep(time.Second)
		s.Do("ZADD", locktest.Queue, time.Now().UnixMicro()-1, "a dead waiter")
		go locktest.NewRW(s, locktest.LongTTL, warlock.WithOwner("second")).RLockContext(t.Context())
		time.Sleep(time.Second)
		got := locktest.Inspect(t, s.Client(), locktest.Key)
		if got.Mode != warlock.ModeRead || len(got.Holders) != 2 || got.MoreHolders != 0 {
			t.Errorf("the holders: %+v", got)
		}
		if len(got.Waiting) != 2 || got.MoreWaiting != 0 {
			t.Fatalf("the waiters: %+v", got)
		}
		for i, want := range []warlock.Waiter{
			{Owner: "first", Mode: warlock.ModeWrite, For: 2 * time.Second},
			{Owner: "second", Mode: warlock.ModeRead, For: time.Second},
		} {
			w := got.Waiting[i]
			want.ID = w.ID
			if w != want || !strings.HasSuffix(w.ID, "/"+want.Owner) {
				t.Errorf("waiter %d is %+v, want %+v", i, w, want)
			}
		}
	})
}

// A server that is down is ErrUnavailable; a closed client is not.
func TestInspectWithoutRedis(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		closed, down := s.Client(), s.Client(locktest.ShortTimeouts)
		_ = closed.Close()
		_, err := warlock.Inspect(t.Context(), closed, locktest.Key)
		mustMatch(t, err, redis.ErrClosed)
		mustNotMatch(t, err, warlock.ErrUnavailable)
		s.Kill()
		_, err = warlock.Inspect(t.Context(), down, locktest.Key)
		mustMatch(t, err, warlock.ErrUnavailable)
		_, err = firstOf(warlock.List(t.Context(), down, ""))
		mustMatch(t, err, warlock.ErrUnavailable)
	})
}

// Inspect lists the first 1000 live waiters of a long queue in order, and counts the rest.
func TestInspectLongQueue(t *testing.T) {
	const dead, listed, more = 250, 1000, 250
	const subscriber = "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a"
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sub := s.Client().Subscribe(t.Context(), "warlock:mailbox:"+subscriber)
		defer sub.Close()
		_, err := sub.Receive(t.Context())
		mustMatch(t, err, nil)
		polled := time.Now().Add(-time.Second).UnixMicro()
		record := fmt.Sprint(polled, locktest.LongTTL.Milliseconds(), " 1 0 1 w")
		positions, records := []any{"ZADD", locktest.Queue}, []any{"HSET", locktest.Waiters}
		var ids []string
		for i := range dead + listed + more {
			id := fmt.Sprint(subscriber, ":", i)
			if i < dead {
				id = "0" + id[1:] // nobody subscribes to this ID's channel
			}
			ids = append(ids, id)
			positions = append(positions, polled+int64(i), id)
			records = append(records, id, record)
		}
		s.Do(positions...)
		s.Do(records...)

		got := locktest.Inspect(t, s.Client(), locktest.Key)
		same := func(w warlock.Waiter, id string) bool { return w.ID == id }
		if !slices.EqualFunc(got.Waiting, ids[dead:dead+listed], same) || got.MoreWaiting != more {
			t.Errorf("%d waiters and %d more, want the first %d in order and %d more",
				len(got.Waiting), got.MoreWaiting, listed, more)
		}
	})
}

// List finds the locks that are held or waited for.
func TestList(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client, k := s.Client(), locktest.NewKeyed(s, locktest.LongTTL)
		lockEach(k, append(numberedIDs(600), "{tagged}:1")) // their keys fill more than a page
		mustMatch(t, k.Do(t.Context(), "unlocked", noWork), nil)
		s.Do("SET", "cache:1", "x", "PX", 60000)
		s.Do("SET", "plain:1", "x", "PX", 60000)
		waiter := locktest.Begin(t, warlock.NewMutex(client, "plain:1", locktest.LongTTL).LockContext)
		defer waiter.Cancel()
		counts := map[string]int{
			"": 602, "*": 602, "invoice:*": 601, "invoice:{tagged}:*": 1, "plain:?": 1, "cache:*": 0,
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
	})
}

// List reports why it failed, and for which key.
func TestListFails(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := firstOf(warlock.List(ctx, client, ""))
		wantOnly(t, err, context.Canceled)
		s.Do("RPUSH", "list", "x")
		s.Do("SET", "warlock:{list}:fence", 1, "PX", 60000)
		status, err := firstOf(warlock.List(t.Context(), client, "list"))
		if err == nil || status.Key != "list" {
			t.Errorf("a key of another type: %+v, %v", status, err)
		}
	})
}

// When the server denies List, the error says how to fix it.
func TestListIsDenied(t *testing.T) {
	for reply, advice := range map[serverError]string{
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
			mustNotMatch(t, err, warlock.ErrUnavailable)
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
