package contract_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Inspect reports who holds a lock, in one request that changes nothing.
func TestInspect(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		got := locktest.Inspect(t, client, locktest.Key)
		if got.Mode != warlock.ModeFree || got.Key != locktest.Key || got.Holders != nil {
			t.Errorf("an unused key: %+v", got)
		}
		f := newLocker(s.Client(), locktest.LongTTL, warlock.WithOwner("api 7%/4711"))
		lease := locktest.MustLock(t, f)
		before, scripts := s.Keys(), redistest.CountScripts(client)
		got = locktest.Inspect(t, client, locktest.Key)
		if n := scripts.Load(); n != 1 {
			t.Errorf("%d requests, want 1", n)
		}
		slices.Sort(before)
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
		if _, err := warlock.Inspect(t.Context(), client, locktest.Key); err == nil ||
			!strings.Contains(err.Error(), locktest.Key) || errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("a list: %v", err)
		}
		if _, err := warlock.Inspect(t.Context(), client, ""); !errors.Is(err, warlock.ErrBadKey) {
			t.Errorf("an empty key: %v", err)
		}
		if _, err := warlock.Inspect(t.Context(), nil, locktest.Key); err == nil {
			t.Error("Inspect accepted a nil client")
		}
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

// If the key stores data, errors and the log say so without revealing the data.
func TestKeyThatStoresData(t *testing.T) {
	const ttl = time.Second
	for value, lasts := range map[string]time.Duration{
		`{"name":"Ann"}`: time.Hour, "Ann Smith": time.Hour, "Ann": 0,
		strings.Repeat("Ann", 1000): time.Hour,
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			var log redistest.Log
			s.Do("SET", locktest.Key, value)
			if lasts > 0 {
				s.Do("PEXPIRE", locktest.Key, lasts.Milliseconds())
			}
			ctx, cancel := context.WithTimeout(t.Context(), 3*ttl)
			defer cancel()
			err := locktest.NewMutex(s, ttl, warlock.WithLogger(log.Logger())).LockContext(ctx)
			if !errors.Is(err, context.DeadlineExceeded) || !errors.As(err, new(*warlock.BusyError)) {
				t.Errorf("LockContext: %v", err)
			}
			for _, text := range []string{fmt.Sprint(err), log.String()} {
				locktest.Contains(t, text, locktest.Key, "not a lock")
				if strings.Contains(text, "Ann") {
					t.Errorf("the text reveals the data: %s", text)
				}
			}
		})
	}
}

// A server that is down is ErrUnavailable; a closed client is not.
func TestInspectWithoutRedis(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		closed, down := s.Client(), s.Client(locktest.ShortTimeouts)
		_ = closed.Close()
		if _, err := warlock.Inspect(t.Context(), closed,
			locktest.Key); !errors.Is(err, redis.ErrClosed) ||
			errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("with a closed client: %v", err)
		}
		s.Kill()
		if _, err := warlock.Inspect(t.Context(), down,
			locktest.Key); !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("with a server that is down: %v", err)
		}
		if _, err := firstOf(warlock.List(t.Context(), down, "")); !errors.Is(err,
			warlock.ErrUnavailable) {
			t.Errorf("List with a server that is down: %v", err)
		}
	})
}

// A longQueue is a wait queue with dead waiters in front of live ones.
type longQueue struct {
	dead, live int
	ttl        time.Duration // TTL of the dead waiters, which last polled a second ago
	record     string        // rest of their record after the TTL, or "" for no record

	listed, more int // expected len(Waiting) and MoreWaiting
}

// fill writes the queue, and returns the IDs of its live waiters.
func (q longQueue) fill(t *testing.T, s *redistest.Server) (live []string) {
	const keys = "warlock:{" + locktest.Key + "}:"
	const subscriberID = "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a"
	sub := s.Client().Subscribe(t.Context(), "warlock:mailbox:"+subscriberID)
	t.Cleanup(func() { _ = sub.Close() })
	if _, err := sub.Receive(t.Context()); err != nil {
		t.Fatal(err)
	}
	polled := time.Now().Add(-time.Second)
	positions, deadlines := []any{"ZADD", keys + "queue"}, []any{"ZADD", keys + "deadlines"}
	records := []any{"HSET", keys + "waiters"}
	for i := range q.dead + q.live {
		id, ttl, record := fmt.Sprint(subscriberID, ":", i), q.ttl, q.record
		if i >= q.dead {
			live, ttl, record = append(live, id), locktest.LongTTL, "1 0 1 w"
		} else if ttl == locktest.LongTTL {
			id = "0" + id[1:] // nobody subscribes to this ID's channel
		}
		positions = append(positions, polled.UnixMicro()+int64(i), id)
		deadlines = append(deadlines, polled.Add(ttl).UnixMilli(), id)
		if record != "" {
			records = append(records, id, fmt.Sprint(polled.UnixMicro(), ttl.Milliseconds(), " "+record))
		}
	}
	s.Do(positions...)
	s.Do(deadlines...)
	s.Do(records...)
	return live
}

// Inspect lists the first live waiters of a long queue in order, and counts the rest.
func TestInspectLongQueue(t *testing.T) {
	for name, q := range map[string]longQueue{
		"all live":             {0, 201, 0, "", 201, 0},
		"too many":             {0, 1500, 0, "", 1000, 500},
		"past their TTL":       {250, 1250, time.Millisecond, "1 0 1 w", 1000, 250},
		"without a subscriber": {250, 1250, locktest.LongTTL, "1 0 1 w", 1000, 250},
		"without a record":     {250, 5, time.Minute, "", 5, 0},
		"with a bad record":    {250, 5, time.Minute, "nonsense", 5, 0},
		"too many dead":        {1990, 110, time.Millisecond, "1 0 1 w", 10, 100},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				live := q.fill(t, s)
				got := locktest.Inspect(t, s.Client(), locktest.Key)
				same := func(w warlock.Waiter, id string) bool { return w.ID == id }
				if !slices.EqualFunc(got.Waiting, live[:q.listed], same) || got.MoreWaiting != q.more {
					t.Errorf("%d waiters and %d more, want the first %d in order and %d more",
						len(got.Waiting), got.MoreWaiting, q.listed, q.more)
				}
			})
		})
	}
}
