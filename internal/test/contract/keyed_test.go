package contract_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Len counts the IDs that are held or waited for.
func TestKeyedLen(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k, other := locktest.NewKeyed(s, locktest.LongTTL), locktest.NewKeyed(s, locktest.LongTTL)
		wantLen := func(when string, want int) {
			t.Helper()
			if got := k.Len(); got != want {
				t.Errorf("%s: Len() = %d, want %d", when, got, want)
			}
		}
		k.Lock("written")
		k.RLock("read")
		k.RLock("read")
		if k.Lease("read") != nil || k.RLease("written") != nil || k.Lease("free") != nil {
			t.Error("there is a lease that nobody acquired")
		}
		k.RUnlock("read")
		wantLen("with a writer and a reader", 2)
		k.RUnlock("read")
		k.Unlock("written")
		wantLen("after the unlocks", 0)

		other.Lock(locktest.ID)
		f := locktest.KeyedWriteLocker(k, locktest.ID)
		wantTry(t, f, false)
		wantLen("after a failed attempt", 0)
		first, second := locktest.Begin(t, f.LockContext), locktest.Begin(t, f.LockContext)
		wantLen("with two waiters", 1)
		first.Cancel()
		wantLen("with one waiter", 1)
		other.Unlock(locktest.ID)
		second.Succeeds()
		f.Unlock()
		wantLen("at the end", 0)
		locktest.AssertOnlyFences(t, s)
	})
}

func TestKeyedLockers(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL)
		l := k.Locker(locktest.ID)
		l.Lock()
		if k.Lease(locktest.ID) == nil {
			t.Error("the Locker does not lock")
		}
		l.Unlock()
		r := k.RLocker(locktest.ID)
		r.Lock()
		if k.RLease(locktest.ID) == nil || !k.TryRLock(locktest.ID) {
			t.Error("the RLocker does not read-lock")
		}
		r.Unlock()
		r.Unlock()
		locktest.AssertUnused(t, k)
	})
}

func TestKeyedWithBadIDs(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		k, ctx := locktest.NewKeyed(s, locktest.LongTTL), t.Context()
		for id, wantText := range map[string]string{
			"":                            "empty id",
			"}":                           "hash tag",
			"4}2":                         "hash tag",
			strings.Repeat("x", 64<<10+1): "longer than 64 KiB",
		} {
			named := id[:min(len(id), 100)]
			_, tryErr := k.TryLockContext(ctx, id)
			_, readTryErr := k.TryRLockContext(ctx, id)
			_, all := k.LockAll(ctx, "41", id)
			for name, err := range map[string]error{
				"LockContext": k.LockContext(ctx, id), "TryLockContext": tryErr,
				"UnlockContext": k.UnlockContext(ctx, id),
				"RLockContext":  k.RLockContext(ctx, id), "TryRLockContext": readTryErr,
				"RUnlockContext": k.RUnlockContext(ctx, id),
				"LockAll":        all,
				"Do":             k.Do(ctx, id, func(context.Context) error { t.Error("fn ran"); return nil }),
			} {
				if err == nil {
					t.Fatalf("%s of id %q succeeded", name, named)
				}
				locktest.Contains(t, err.Error(), wantText, named, "warlock: ")
				if len(err.Error()) > 500 {
					t.Errorf("%s: the error is %d bytes long", name, len(err.Error()))
				}
			}
			for name, f := range map[string]func(){
				"Lock": func() { k.Lock(id) }, "TryLock": func() { k.TryLock(id) },
				"Unlock": func() { k.Unlock(id) },
				"RLock":  func() { k.RLock(id) }, "TryRLock": func() { k.TryRLock(id) },
				"RUnlock": func() { k.RUnlock(id) },
			} {
				if text := locktest.PanicText(f); !strings.Contains(text, wantText) {
					t.Errorf("%s of id %q panics with %q", name, named, text)
				}
			}
		}
		locktest.AssertUnused(t, k)
		if keys := s.Keys(); len(keys) > 0 {
			t.Errorf("bad IDs left %q", keys)
		}
		for _, id := range []string{"4{2}", "a b", "\x00", "über", strings.Repeat("x", 64<<10)} {
			if err := k.LockContext(ctx, id); err != nil {
				t.Errorf("id %.20q: %v", id, err)
				continue
			}
			k.Unlock(id)
		}
	})
}

// A blocking log handler does not delay the end of any lease.
func TestBlockingLogHandler(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		logging, resume := make(chan struct{}, 10), make(chan struct{})
		defer close(resume)
		logger := slog.New(slog.NewTextHandler(writerFunc(func(p []byte) (int, error) {
			logging <- struct{}{}
			<-resume
			return len(p), nil
		}), nil))
		const ttl = 50 * time.Millisecond
		k := locktest.NewKeyed(s, ttl, warlock.WithLogger(logger), warlock.WithoutRenewal())
		k.Lock("a")
		k.Lock("b")
		a, b := k.Lease("a").Context(), k.Lease("b").Context()
		locktest.WaitExactly(t, ttl-lease.Margin(ttl), logging, "the first loss is logged")
		locktest.Wait(t, a.Done(), "lease a ends")
		locktest.Wait(t, b.Done(), "lease b ends")
	})
}

type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestLockAllWithClosedClient(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL)
		if err := client.Close(); err != nil {
			t.Fatal(err)
		}
		if _, err := k.LockAll(t.Context(), "41", locktest.ID); !errors.Is(err, redis.ErrClosed) {
			t.Errorf("LockAll: %v", err)
		}
		locktest.AssertUnused(t, k)
	})
}
