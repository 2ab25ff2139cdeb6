package contract_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestKeyed(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		k, other := locktest.NewKeyed(s, locktest.Long), locktest.NewKeyed(s, locktest.Long)
		k.Lock(locktest.ID)
		l := k.Lease(locktest.ID)
		if got := s.Get(locktest.Key); got != l.ID() || l.Fence() <= 0 {
			t.Errorf("the key holds %q, want the lease's ID %q", got, l.ID())
		}
		if k.Len() != 1 || k.Lease("43") != nil || k.RLease(locktest.ID) != nil {
			t.Errorf("%d ids are in use, and there are leases of others", k.Len())
		}
		if k.TryLock(locktest.ID) || other.TryLock(locktest.ID) || other.TryRLock(locktest.ID) {
			t.Error("a taken lock was taken")
		}
		if ok, err := other.TryLockContext(t.Context(), locktest.ID); ok || err != nil {
			t.Errorf("TryLockContext of a taken lock: %v, %v", ok, err)
		}
		locktest.Unused(t, other)
		if !k.TryLock("43") {
			t.Error("another id is taken too")
		}
		if k.Len() != 2 {
			t.Errorf("%d ids are in use, want 2", k.Len())
		}
		k.Unlock("43")
		k.Unlock(locktest.ID)
		locktest.Unused(t, k)
		if k.Lease(locktest.ID) != nil {
			t.Error("an unlocked id has a lease")
		}
		if err := other.LockContext(t.Context(), locktest.ID); err != nil {
			t.Fatal(err)
		}
		if other.Lease(locktest.ID).Fence() <= l.Fence() {
			t.Errorf("the token %d came after %d", other.Lease(locktest.ID).Fence(), l.Fence())
		}
		if err := other.UnlockContext(t.Context(), locktest.ID); err != nil {
			t.Error(err)
		}
		locktest.Unused(t, other)
		locktest.OnlyFence(t, s)
	})
}

func TestKeyedReaders(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		k, other := locktest.NewKeyed(s, locktest.Long), locktest.NewKeyed(s, locktest.Long)
		k.RLock(locktest.ID)
		if err := k.RLockContext(t.Context(), locktest.ID); err != nil {
			t.Fatal(err)
		}
		if ok, err := other.TryRLockContext(t.Context(), locktest.ID); !ok || err != nil {
			t.Errorf("TryRLockContext beside readers: %v, %v", ok, err)
		}
		if !other.TryRLock(locktest.ID) || other.TryLock(locktest.ID) {
			t.Error("readers do not share, or let a writer in")
		}
		if k.RLease(locktest.ID) == nil || k.Lease(locktest.ID) != nil || k.Len() != 1 {
			t.Error("two readers of an id do not have one lease")
		}
		k.RUnlock(locktest.ID)
		if k.Len() != 1 {
			t.Error("the id is not in use, though a reader holds")
		}
		if err := k.RUnlockContext(t.Context(), locktest.ID); err != nil {
			t.Error(err)
		}
		locktest.Unused(t, k)
		other.RUnlock(locktest.ID)
		other.RUnlock(locktest.ID)
		if !k.TryLock(locktest.ID) {
			t.Error("the lock is not free, though all readers have left")
		}
		k.Unlock(locktest.ID)
		locktest.OnlyFence(t, s)
	})
}

func TestKeyedIsThePlainLock(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		k, m, rw := locktest.NewKeyed(s, locktest.Long), locktest.NewMutex(s, locktest.Long), locktest.NewRW(s, locktest.Long)
		k.Lock(locktest.ID)
		if m.TryLock() || rw.TryRLock() {
			t.Error("a Mutex or an RWMutex got the lock beside a Keyed")
		}
		k.Unlock(locktest.ID)
		m.Lock()
		if k.TryLock(locktest.ID) || k.TryRLock(locktest.ID) {
			t.Error("a Keyed got the lock beside a Mutex")
		}
		done := locktest.Result(func() error { return k.LockContext(locktest.Within(t), locktest.ID) })
		redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "the Keyed waits")
		m.Unlock()
		if err := locktest.Wait(t, done, "the Keyed gets the lock"); err != nil {
			t.Fatal(err)
		}
		k.Unlock(locktest.ID)
		locktest.Unused(t, k)
	})
}

func TestKeyedLockers(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.Long)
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
		locktest.Unused(t, k)
	})
}

func TestKeyedWithBadIDs(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		k, ctx := locktest.NewKeyed(s, locktest.Long), t.Context()
		for id, says := range map[string]string{
			"":                            "the id is empty",
			"}":                           "hash tag",
			"4}2":                         "hash tag",
			strings.Repeat("x", 64<<10+1): "longer than 64 KiB",
		} {
			named := id[:min(len(id), 100)]
			_, tried := k.TryLockContext(ctx, id)
			_, readTried := k.TryRLockContext(ctx, id)
			_, all := k.LockAll(ctx, "41", id)
			for name, err := range map[string]error{
				"LockContext": k.LockContext(ctx, id), "TryLockContext": tried, "UnlockContext": k.UnlockContext(ctx, id),
				"RLockContext": k.RLockContext(ctx, id), "TryRLockContext": readTried, "RUnlockContext": k.RUnlockContext(ctx, id),
				"LockAll": all,
				"Do":      k.Do(ctx, id, func(context.Context) error { t.Error("fn ran"); return nil }),
			} {
				if err == nil {
					t.Fatalf("%s of id %q succeeded", name, named)
				}
				locktest.Contains(t, err.Error(), says, named, "warlock: ")
				if len(err.Error()) > 500 {
					t.Errorf("%s says it in %d bytes", name, len(err.Error()))
				}
			}
			for name, f := range map[string]func(){
				"Lock": func() { k.Lock(id) }, "TryLock": func() { k.TryLock(id) }, "Unlock": func() { k.Unlock(id) },
				"RLock": func() { k.RLock(id) }, "TryRLock": func() { k.TryRLock(id) }, "RUnlock": func() { k.RUnlock(id) },
			} {
				if text := locktest.PanicOf(f); !strings.Contains(text, says) {
					t.Errorf("%s of id %q panics with %q", name, named, text)
				}
			}
		}
		locktest.Unused(t, k)
		if keys := s.Keys(); len(keys) > 0 {
			t.Errorf("bad ids left %q", keys)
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

func TestKeyedWrongArguments(t *testing.T) {
	client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"})
	defer client.Close()
	for _, c := range []struct {
		client redis.UniversalClient
		prefix string
		ttl    time.Duration
		says   []string
	}{
		{nil, locktest.Prefix, locktest.Long, []string{"client", "nil", "invoice:"}},
		{(*redis.Client)(nil), locktest.Prefix, locktest.Long, []string{"client", "nil"}},
		{client, "", locktest.Long, []string{"the prefix is empty"}},
		{client, "a}b:", locktest.Long, []string{"a}b:", "hash tag"}},
		{client, locktest.Prefix, 9 * time.Millisecond, []string{"invoice:", "9ms", "10ms"}},
		{client, locktest.Prefix, -1, []string{"ttl"}},
	} {
		locktest.Contains(t, locktest.PanicOf(func() { warlock.NewKeyed(c.client, c.prefix, c.ttl) }), append(c.says, "warlock: ")...)
	}
}

// What no waiting mends leaves nothing in use.
func TestLockAllOfAClosedClient(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long)
		if err := client.Close(); err != nil {
			t.Fatal(err)
		}
		if _, err := k.LockAll(t.Context(), "41", locktest.ID); !errors.Is(err, redis.ErrClosed) {
			t.Errorf("LockAll: %v", err)
		}
		locktest.Unused(t, k)
	})
}

// An id that is waited for is in use, until all have given up or unlocked.
func TestKeyedCountsWhoWaits(t *testing.T) {
	redistest.EachInTurn(t, func(t *testing.T, s *redistest.Server) {
		holder, k := locktest.NewKeyed(s, locktest.Long), locktest.NewKeyed(s, locktest.Long)
		holder.Lock(locktest.ID)
		ctx, cancel := context.WithCancel(t.Context())
		given := locktest.Result(func() error { return k.LockContext(ctx, locktest.ID) })
		redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "one waits")
		stays := locktest.Result(func() error { return k.LockContext(locktest.Within(t), locktest.ID) })
		redistest.Eventually(t, func() bool { return atTurnFor(k, locktest.ID) == 1 }, "another waits behind it")
		if k.Len() != 1 {
			t.Errorf("%d ids are in use, want 1", k.Len())
		}
		cancel()
		if err := locktest.Wait(t, given, "the first gives up"); !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		if k.Len() != 1 {
			t.Error("the id is not in use, though one waits for it")
		}
		holder.Unlock(locktest.ID)
		if err := locktest.Wait(t, stays, "the other gets the lock"); err != nil {
			t.Fatal(err)
		}
		k.Unlock(locktest.ID)
		locktest.Unused(t, k)
		locktest.Unused(t, holder)
		locktest.OnlyFence(t, s)
	})
}

// ---- Hammers.

// Goroutines that lock and unlock a few ids without a pause meet entries that
// come and go.
func TestEntriesComeAndGo(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.Long)
		var counts [3]int // guarded by the id's lock: the race detector checks that it is
		var group sync.WaitGroup
		const workers, each = 8, 100
		for range workers {
			group.Go(func() {
				for range each {
					i := rand.N(len(counts))
					id := fmt.Sprint(i)
					ctx, cancel := context.WithTimeout(context.Background(), rand.N(20*time.Millisecond))
					if k.LockContext(ctx, id) == nil {
						counts[i]++
						k.Unlock(id)
					}
					cancel()
				}
			})
		}
		group.Wait()
		locktest.Unused(t, k)
		locktest.OnlyFence(t, s)
	})
}

// Renewals of leases that began at the same instant are made at different
// times, none later than a third of the ttl.
func TestRenewalsOfAKeyedAreSpread(t *testing.T) {
	tl := newTimeline(redistest.StartMini(t))
	const n, ttl = 50, 12 * time.Second
	k := locktest.NewKeyed(tl.s, ttl, warlock.WithClock(tl))
	var leases []*warlock.Lease
	for i := range n {
		k.Lock(fmt.Sprint(i))
		leases = append(leases, k.Lease(fmt.Sprint(i)))
	}
	first := leases[0].Deadline()
	renewed := func() (n int) {
		for _, l := range leases {
			if l.Deadline().After(first) {
				n++
			}
		}
		return n
	}
	tl.pass(ttl/3 - ttl/24)
	redistest.Eventually(t, func() bool { return renewed() > 0 }, "some are renewed ahead of time")
	if renewed() == n {
		t.Error("all were renewed at the same time")
	}
	tl.pass(ttl / 24)
	redistest.Eventually(t, func() bool { return renewed() == n }, "all are renewed by a third of the ttl")
	for i := range n {
		k.Unlock(fmt.Sprint(i))
	}
}

// A log whose handler blocks holds up nobody's lease.
func TestLogThatBlocks(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		logging, goOn := make(chan struct{}, 10), make(chan struct{})
		logger := slog.New(slog.NewTextHandler(writerFunc(func(p []byte) (int, error) {
			logging <- struct{}{}
			<-goOn
			return len(p), nil
		}), nil))
		k := locktest.NewKeyed(s, 50*time.Millisecond, warlock.WithLogger(logger), warlock.WithoutRenewal())
		k.Lock("a")
		k.Lock("b")
		a, b := k.Lease("a").Context(), k.Lease("b").Context()
		locktest.Wait(t, logging, "the loss of one is logged")
		locktest.Wait(t, a.Done(), "the one lease ends")
		locktest.Wait(t, b.Done(), "the other ends")
		close(goOn)
		k.Unlock("a")
		k.Unlock("b")
	})
}

type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
