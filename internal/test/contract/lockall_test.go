package contract_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// LockAll.

func TestLockAll(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		k, other := locktest.NewKeyed(s, locktest.Long), locktest.NewKeyed(s, locktest.Long)
		unlock, err := k.LockAll(t.Context(), "b", "a", "c", "a", "b")
		if err != nil {
			t.Fatal(err)
		}
		for _, id := range []string{"a", "b", "c"} {
			if k.Lease(id) == nil || other.TryLock(id) {
				t.Errorf("%s is not locked", id)
			}
		}
		if k.Len() != 3 {
			t.Errorf("%d ids are in use, want 3: twice the same counts once", k.Len())
		}
		unlock()
		locktest.Unused(t, k)
		locktest.Contains(t, locktest.PanicOf(unlock), "LockAll", "twice")
		for _, id := range []string{"a", "b", "c"} {
			if !other.TryLock(id) {
				t.Errorf("%s is not free", id)
			}
			other.Unlock(id)
		}

		if unlock, err = k.LockAll(t.Context()); err != nil {
			t.Fatalf("LockAll of nothing: %v", err)
		}
		unlock()
		locktest.OnlyFence(t, s)
	})
}

// More ids than are asked for at once, which are not asked for one after
// another.
func TestLockAllOfMany(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long)
		k.Lock("first") // connects
		k.Unlock("first")
		trips := locktest.CountTrips(client)
		var ids []string
		for i := range 1500 {
			ids = append(ids, fmt.Sprint(i))
		}
		unlock, err := k.LockAll(t.Context(), ids...)
		if err != nil || k.Len() != len(ids) {
			t.Fatalf("%d of %d are locked: %v", k.Len(), len(ids), err)
		}
		if n, most := trips.Load(), int64(len(ids)/20); n > most {
			t.Errorf("%d round trips, more than %d, for %d ids", n, most, len(ids))
		}
		unlock()
		locktest.Unused(t, k)
		locktest.OnlyFence(t, s)
	})
}

// What is taken is waited for while those before it in order are held, and no
// others.
func TestLockAllWaitsInOrder(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		holder, k, other := locktest.NewKeyed(s, locktest.Long), locktest.NewKeyed(s, locktest.Long), locktest.NewKeyed(s, locktest.Long)
		holder.Lock("b")
		got := make(chan func(), 1)
		done := locktest.Result(func() error {
			unlock, err := k.LockAll(locktest.Within(t), "d", "c", "b", "a")
			got <- unlock
			return err
		})
		redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "it waits")
		redistest.Eventually(t, func() bool { // as it may be just being let go
			for _, id := range []string{"c", "d"} {
				if !other.TryLock(id) {
					return false
				}
				other.Unlock(id)
			}
			return true
		}, "those behind it are free")
		if other.TryLock("a") {
			t.Error("the one before it is free")
		}
		holder.Unlock("b")
		if err := locktest.Wait(t, done, "LockAll returns"); err != nil {
			t.Fatal(err)
		}
		if k.Len() != 4 {
			t.Errorf("%d ids are in use, want 4", k.Len())
		}
		(<-got)()
		locktest.Unused(t, k)
		locktest.OnlyFence(t, s)
	})
}

// If it fails or is cancelled, it holds nothing.
func TestLockAllThatFails(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		holder, k := locktest.NewKeyed(s, locktest.Long), locktest.NewKeyed(s, locktest.Long)
		limited := locktest.NewKeyed(s, locktest.Long, warlock.WithRetry(2, time.Millisecond))
		free := func(how string, err error, want string) {
			t.Helper()
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want an error that says %q", how, err, want)
			}
			locktest.Unused(t, k)
			locktest.Unused(t, limited)
			redistest.Eventually(t, func() bool {
				for _, id := range []string{"a", "c"} {
					if !holder.TryLock(id) {
						return false
					}
					holder.Unlock(id)
				}
				return true
			}, "%s: what it held is free", how)
		}

		holder.Lock("b")
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Result(func() error { _, err := k.LockAll(ctx, "a", "b", "c"); return err })
		redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "it waits")
		cancel()
		free("cancelled", locktest.Wait(t, done, "LockAll returns"), "context canceled")

		_, err := k.LockAll(ctx, "a", "b", "c")
		free("cancelled before", err, "context canceled")

		_, err = limited.LockAll(t.Context(), "a", "b", "c")
		if !errors.Is(err, warlock.ErrNotAcquired) {
			t.Errorf("with a limit of tries: %v", err)
		}
		free("with a limit of tries", err, `"invoice:b"`)
		holder.Unlock("b")

		s.Do("RPUSH", "invoice:b", "not a lock")
		_, err = k.LockAll(t.Context(), "a", "b", "c")
		free("with a key of another type", err, "WRONGTYPE")
		s.Do("DEL", "invoice:b")
		locktest.OnlyFence(t, s)
	})
}

// Promise: all are held when LockAll returns, though a lease was lost while
// another id was waited for.
func TestPromiseLockAllHoldsAll(t *testing.T) {
	const ttl = 9 * time.Second
	for name, c := range map[string]struct {
		opts []warlock.Option
		lose func(s *redistest.Server, tl timeline)
	}{
		"ran out": {[]warlock.Option{warlock.WithoutRenewal()}, func(_ *redistest.Server, tl timeline) { tl.pass(ttl) }},
		"deleted": {nil, func(s *redistest.Server, tl timeline) { s.Do("DEL", "invoice:a"); tl.pass(ttl / 3) }},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
				tl := newTimeline(s)
				holder := locktest.NewKeyed(s, locktest.Long, warlock.WithClock(tl))
				k := locktest.NewKeyed(s, ttl, append(c.opts, warlock.WithClock(tl))...)
				holder.Lock("b")
				got := make(chan func(), 1)
				done := locktest.Result(func() error {
					unlock, err := k.LockAll(locktest.Within(t), "a", "b")
					got <- unlock
					return err
				})
				redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 && s.Get("invoice:a") != "" }, "it waits for one and holds the other")
				first := k.Lease("a")
				c.lose(s, tl)
				locktest.Wait(t, first.Context().Done(), "the lease ends")
				holder.Unlock("b")
				if err := locktest.Wait(t, done, "LockAll returns"); err != nil {
					t.Fatal(err)
				}
				for _, id := range []string{"a", "b"} {
					if l := k.Lease(id); l == nil || l.Context().Err() != nil || s.Get("invoice:"+id) != l.ID() {
						t.Errorf("%s is not held", id)
					}
				}
				(<-got)()
				locktest.Unused(t, k)
				locktest.OnlyFence(t, s)
			})
		})
	}
}

// While it waits, it holds what is not renewed for a share of the ttl only, and
// less if it waits against the order. It keeps its place in the queue of what
// it waits for.
func TestLockAllLetsGoOfWhatIsLimited(t *testing.T) {
	const ttl = 12 * time.Second
	for name, c := range map[string]struct {
		limit warlock.Option
		life  time.Duration
	}{
		"WithoutRenewal":      {warlock.WithoutRenewal(), ttl},
		"WithMaxHold, short":  {warlock.WithMaxHold(ttl / 10), ttl},
		"WithMaxHold, longer": {warlock.WithMaxHold(10 * ttl), 10 * ttl},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
				tl := newTimeline(s)
				holder, next := locktest.NewKeyed(s, locktest.Long, warlock.WithClock(tl)), locktest.NewKeyed(s, locktest.Long, warlock.WithClock(tl))
				k := locktest.NewKeyed(s, ttl, c.limit, warlock.WithClock(tl))
				held := func(k *warlock.Keyed, id string) func() bool {
					return func() bool { l := k.Lease(id); return l != nil && s.Get("invoice:"+id) == l.ID() }
				}
				// letsGo moves the time until cond holds, as k has let go. Time stands
				// still while k is late to ask for id again, as on a busy machine.
				letsGo := func(what string, cond func() bool, want time.Duration, id string) {
					t.Helper()
					start := tl.Now()
					redistest.Eventually(t, func() bool {
						if untilFirstDeadline(t, s, id, tl.Now()) > ttl/3 {
							tl.pass(ttl / 100)
						}
						return cond()
					}, "%s is let go", what)
					if took := tl.Since(start); took < want*9/10 || took > want+ttl/6 { // as k takes a moment to do so
						t.Errorf("%s was let go after %v, want %v", what, took, want)
					}
				}

				holder.Lock("b")
				got := make(chan func(), 1)
				done := locktest.Result(func() error {
					unlock, err := k.LockAll(locktest.Within(t), "a", "b", "c")
					got <- unlock
					return err
				})
				redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 && held(k, "a")() }, "it waits for one and holds another")
				queued := locktest.Result(func() error { return next.LockContext(locktest.Within(t), "b") })
				redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 2 }, "another waits behind it")
				letsGo("what is before it", func() bool { return holder.TryLock("a") }, c.life/3, "b")
				holder.Unlock("b")
				redistest.Eventually(t, held(k, "b"), "it kept its place in the queue")

				redistest.Eventually(t, func() bool {
					return locktest.Mailboxes(t, s) == 2 && s.Do("ZCARD", "warlock:{invoice:a}:queue") == int64(1)
				}, "it waits against the order")
				letsGo("what is behind it", held(next, "b"), ttl/12, "a")
				if err := locktest.Wait(t, queued, "the other has it"); err != nil {
					t.Fatal(err)
				}
				holder.Unlock("a")
				redistest.Eventually(t, held(k, "a"), "it waits in order again")
				next.Unlock("b")
				if err := locktest.Wait(t, done, "LockAll returns"); err != nil {
					t.Fatal(err)
				}
				for _, id := range []string{"a", "b", "c"} {
					if l := k.Lease(id); l == nil || l.Context().Err() != nil || tl.Until(l.Deadline()) < ttl/3 {
						t.Errorf("%s is not held, or not for long", id)
					}
				}
				(<-got)()
				locktest.Unused(t, k)
				locktest.OnlyFence(t, s)
			})
		})
	}
}

// untilFirstDeadline returns how long it is from now until a waiter for id is
// dead if none asks again.
func untilFirstDeadline(t testing.TB, s *redistest.Server, id string, now time.Time) time.Duration {
	t.Helper()
	key := "warlock:{invoice:" + id + "}:deadlines"
	first, err := s.Admin.ZRangeWithScores(t.Context(), key, 0, 0).Result()
	if err != nil || len(first) == 0 {
		t.Fatalf("nobody waits for %s: %v", id, err)
	}
	return time.UnixMilli(int64(first[0].Score)).Sub(now)
}

func TestLockAllAfterALeaseWasLost(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		k, other := locktest.NewKeyed(s, locktest.Long, warlock.WithLogger(log.Logger())), locktest.NewKeyed(s, locktest.Long)
		unlock, err := k.LockAll(t.Context(), "a", "b", "c")
		if err != nil {
			t.Fatal(err)
		}
		s.Expire("invoice:b")
		other.Lock("b")
		unlock()
		locktest.Contains(t, log.String(), "lease lost", "invoice:b")
		locktest.Unused(t, k)
		if other.Lease("b").Context().Err() != nil || s.Get("invoice:b") != other.Lease("b").ID() {
			t.Error("the successor's lease was ended")
		}
		other.Unlock("b")
		locktest.OnlyFence(t, s)
	})
}

// Promise: LockAlls do not deadlock, whatever the order of their ids, nor with
// those that lock one.
func TestPromiseLockAllDoesNotDeadlock(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		const ids, workers, visits = 6, 3, 20
		var counts [ids]int // guarded by the ids' locks, of whichever process
		var mu [ids]sync.Mutex
		visit := func(i int) {
			if !mu[i].TryLock() {
				t.Errorf("two hold %d", i)
				return
			}
			counts[i]++
			mu[i].Unlock()
		}
		var group sync.WaitGroup
		var processes []*warlock.Keyed
		for i := range 3 {
			client := s.Client(func(o *redis.Options) { o.ContextTimeoutEnabled = i%2 == 0 })
			k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long, warlock.WithRetry(0, 5*time.Millisecond))
			processes = append(processes, k)
			for range workers {
				group.Go(func() {
					for range visits {
						chosen := rand.Perm(ids)[:1+rand.N(4)]
						names := make([]string, len(chosen))
						for n, i := range chosen {
							names[n] = fmt.Sprint(i)
						}
						if len(chosen) == 1 {
							k.Lock(names[0])
							visit(chosen[0])
							k.Unlock(names[0])
							continue
						}
						unlock, err := k.LockAll(context.Background(), names...)
						if err != nil {
							t.Error(err)
							return
						}
						for _, i := range chosen {
							visit(i)
						}
						unlock()
					}
				})
			}
		}
		locktest.Wait(t, locktest.Result(func() error { group.Wait(); return nil }), "all are done")
		for _, k := range processes {
			locktest.Unused(t, k)
		}
		locktest.OnlyFence(t, s)
	})
}

// LockAll of free ids, and their unlock, each take one round trip. In a bubble no
// time passes while its goroutines start, however busy the machine is.
func TestLockAllOfFreeIDsIsOneRoundTrip(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		if locked, unlocked := locktest.TripsOfLockAll(t, s, 1); locked != 1 || unlocked != 1 {
			t.Errorf("LockAll took %d round trips, and the unlock %d, want 1", locked, unlocked)
		}
	})
}

// DoAll names each lease that was lost, in one line of a log.
func TestDoAllNamesAllLostLeases(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.Long)
		err := k.DoAll(t.Context(), []string{"1", "2"}, func(ctx context.Context) error {
			s.Do("DEL", locktest.Prefix+"1", locktest.Prefix+"2")
			return nil
		})
		if !errors.Is(err, warlock.ErrLeaseLost) || strings.Contains(err.Error(), "\n") {
			t.Fatalf("DoAll returns %q, want an ErrLeaseLost of one line", err)
		}
		locktest.Contains(t, err.Error(), `"`+locktest.Prefix+`1"`, `"`+locktest.Prefix+`2"`)
	})
}

// A client that has sent nothing but batches needs no second goroutine for each id.
func TestGoroutinesOfLockAll(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long)
		var ids []string
		for i := range 100 {
			ids = append(ids, fmt.Sprint(i))
		}
		use := func() {
			if err := k.DoAll(t.Context(), ids, func(context.Context) error { return nil }); err != nil {
				t.Fatal(err)
			}
		}
		use()
		s.Settle()
		before := runtime.NumGoroutine()
		client.AddHook(redistest.Hook{Pipeline: func(
			ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook,
		) error {
			<-time.After(time.Microsecond) // goroutines that are done have ended
			if n := runtime.NumGoroutine() - before; n > len(ids)*3/2 {
				t.Errorf("%d goroutines for %d ids", n, len(ids))
			}
			return next(ctx, cmds)
		}})
		use()
	})
}
