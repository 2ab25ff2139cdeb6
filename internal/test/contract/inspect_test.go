package contract_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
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

// The default owner is the host name and process ID, and GET shows it.
func TestDefaultOwner(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, m)
		host, err := os.Hostname()
		if err != nil {
			t.Fatal(err)
		}
		want := fmt.Sprintf("/%s/%d", host, os.Getpid())
		if id := s.Get(locktest.Key); !strings.HasSuffix(id, want) {
			t.Errorf("GET shows %q, want it to end with %q", id, want)
		}
		locktest.Unlock(t, m)
		nameless := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner(""))
		locktest.Lock(t, nameless)
		if id := s.Get(locktest.Key); strings.Contains(id, "/") {
			t.Errorf("without an owner GET shows %q", id)
		}
		locktest.Unlock(t, nameless)
	})
}

// The error for a busy lock names the holder.
func TestBusyError(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		holder := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner("api-7/4711"))
		lease := locktest.Lock(t, holder)
		f := newLocker(s.Client(), locktest.LongTTL, warlock.WithRetry(2, time.Millisecond))
		err := f.LockContext(locktest.Context(t))
		var busy *warlock.BusyError
		if !errors.Is(err, warlock.ErrNotAcquired) || !errors.As(err, &busy) {
			t.Fatalf("LockContext: %v, want an ErrNotAcquired with a BusyError", err)
		}
		if busy.Key != locktest.Key || busy.Holder != lease.ID() || busy.Owner != "api-7/4711" ||
			busy.Remaining != locktest.LongTTL-time.Millisecond {
			t.Errorf("BusyError is %+v", *busy)
		}
		locktest.Contains(t, err.Error(), `"`+locktest.Key+`"`,
			"held by api-7/4711, whose lease has ", " left")
		if strings.Count(err.Error(), "warlock: ") != 1 {
			t.Errorf("the error is %q", err)
		}
		locktest.Unlock(t, holder)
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
		for pattern, want := range map[string]int{
			"": 601, "*": 601, "invoice:*": 600, "invoice:{tagged}:*": 200, "plain:?": 1, "cache:*": 0,
		} {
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

// Special characters in an owner break neither Inspect nor notifications.
func TestOwnerWithSpecialCharacters(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, owner := range []string{
			"a:b", "r", "m", "x/r", "m/r", "% :", "^%d+$", "warlock:readers", "a b c 1 2", "'\"\\",
		} {
			holder := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner(owner))
			m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner(owner))
			locktest.Lock(t, holder)
			done := locktest.Go(func() error { return m.LockContext(t.Context()) })
			s.WaitIdle()
			got := locktest.Inspect(t, s.Admin, locktest.Key)
			if len(got.Waiting) != 1 || got.Waiting[0].Owner != owner || got.Holders[0].Owner != owner {
				t.Errorf("%q: Inspect says %+v", owner, got)
			}
			locktest.Unlock(t, holder)
			succeedsAtOnce(t, s, done, owner+" has the lock")
			locktest.Unlock(t, m)
			locktest.AssertOnlyFences(t, s)
		}
	})
}
