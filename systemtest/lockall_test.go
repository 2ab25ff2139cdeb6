package systemtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// limits are the options under which a lease lives for a ttl, or two, and no
// longer.
func limits(ttl time.Duration) map[string]warlock.Option {
	return map[string]warlock.Option{"WithoutRenewal": warlock.WithoutRenewal(), "WithMaxHold": warlock.WithMaxHold(ttl)}
}

// contend lets n other clients take turns at id, each for a while, until stop
// is called. Somebody waits for id throughout.
func contend(t *testing.T, s *redistest.Server, id string, n int, hold time.Duration) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var others sync.WaitGroup
	var turns atomic.Int64
	for range n {
		other := locktest.NewKeyed(s, locktest.Long)
		others.Go(func() {
			for other.LockContext(ctx, id) == nil {
				turns.Add(1)
				<-time.After(hold) // what is done under it
				other.Unlock(id)
			}
		})
	}
	redistest.Eventually(t, func() bool { return turns.Load() > int64(n) }, "others take turns at %s", id)
	return func() {
		cancel()
		others.Wait()
	}
}

// Promise: LockAll gets there though one id is contended for longer than a
// lease lives, and though the others are contended, too.
func TestPromiseLockAllUnderContention(t *testing.T) {
	const ttl = 1500 * time.Millisecond
	ids := []string{"a", "b", "m", "y", "z"}
	for name, opt := range limits(ttl) {
		for _, contended := range []string{"a", "m", "z"} {
			for _, all := range []bool{false, true} {
				t.Run(fmt.Sprint(name, " ", contended, " ", all), func(t *testing.T) {
					t.Parallel() // it mostly waits
					s := redistest.Start(t)
					defer contend(t, s, contended, 3, ttl/2)()
					for _, id := range []string{"a", "y"} {
						if all && id != contended {
							defer contend(t, s, id, 2, ttl/200)()
						}
					}
					k := locktest.NewKeyed(s, ttl, opt)
					for range 2 {
						unlock, err := k.LockAll(locktest.Within(t), ids...)
						if err != nil {
							t.Fatal(err)
						}
						for _, id := range ids {
							if l := k.Lease(id); l == nil || l.Context().Err() != nil {
								t.Errorf("%s is not held", id)
							}
						}
						unlock()
					}
					locktest.Unused(t, k)
				})
			}
		}
	}
}

// It is back soon after the end of its context though the server hangs, and
// what it held is free when the server goes on.
func TestPromiseLockAllEndsWithItsContext(t *testing.T) {
	for name, opts := range map[string][]warlock.Option{
		"renewed":        nil,
		"WithoutRenewal": {warlock.WithoutRenewal()},
		"WithMaxHold":    {warlock.WithMaxHold(time.Hour)},
	} {
		for _, timeouts := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", timeouts), func(t *testing.T) {
				t.Parallel() // it mostly waits
				s := redistest.Start(t)
				client := s.Client(func(o *redis.Options) { o.ContextTimeoutEnabled = timeouts })
				holder, k := locktest.NewKeyed(s, locktest.Long), warlock.NewKeyed(client, locktest.Prefix, locktest.Long, opts...)
				var ids []string
				for i := range 200 {
					ids = append(ids, fmt.Sprintf("%03d", i))
				}
				holder.Lock("150")
				ctx, cancel := context.WithCancel(t.Context())
				done := locktest.Result(func() error { _, err := k.LockAll(ctx, ids...); return err })
				redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 && s.Get("invoice:149") != "" && k.Len() == 151 }, "it waits, and holds")
				s.Pause()
				ended := locktest.Stopwatch(t)
				cancel()
				err := locktest.Wait(t, done, "LockAll returns")
				if took := ended(); took > time.Second {
					t.Errorf("LockAll returned %v after the end of its context", took)
				}
				if !errors.Is(err, context.Canceled) {
					t.Errorf("LockAll: %v", err)
				}
				for _, id := range ids {
					redistest.Eventually(t, func() bool { return k.Lease(id) == nil }, "%s is let go", id)
				}
				if took := ended(); took > time.Second {
					t.Errorf("it let all go %v after the end of its context", took)
				}
				s.Resume()
				holder.Unlock("150")
				unlock, err := holder.LockAll(locktest.Within(t), ids...)
				if err != nil {
					t.Fatalf("what it held is not free: %v", err)
				}
				unlock()
				redistest.Eventually(t, func() bool { return k.Len() == 0 }, "no id is in use")
				locktest.OnlyFence(t, s)
			})
		}
	}
}

// The same where the server hangs while LockAll tries: it has answered for the
// ids that are free, and not for the id that is taken.
func TestLockAllEndsWithItsContextWhileItTries(t *testing.T) {
	t.Parallel() // it mostly waits
	s := redistest.Start(t)
	line := new(redistest.Line)
	k := warlock.NewKeyed(line.Client(s), locktest.Prefix, locktest.Long)
	unlockFirst, err := k.LockAll(t.Context(), "a", "b", "c") // connects
	if err != nil {
		t.Fatal(err)
	}
	unlockFirst()
	locktest.OnlyFence(t, s)
	other := locktest.NewKeyed(s, locktest.Long)
	other.Lock("b")
	var hangs atomic.Bool
	line.Break(func(int) redistest.Fault { // a busy machine sends the tries one by one
		if s.Get("invoice:a") != "" && s.Get("invoice:c") != "" {
			hangs.Store(true)
			return redistest.Lost
		}
		return redistest.None
	})
	ctx, cancel := context.WithCancel(t.Context())
	done := locktest.Result(func() error { _, err := k.LockAll(ctx, "a", "b", "c"); return err })
	redistest.Eventually(t, func() bool { return hangs.Load() && k.Lease("a") != nil }, "it holds an id, and hangs")
	ended := locktest.Stopwatch(t)
	cancel()
	err = locktest.Wait(t, done, "LockAll returns")
	if took := ended(); took > time.Second || !errors.Is(err, context.Canceled) {
		t.Errorf("LockAll returned %v, %v after the end of its context", err, took)
	}
	line.Break(nil)
	other.Unlock("b")
	for _, id := range []string{"a", "b", "c"} {
		if k.Lease(id) != nil {
			t.Errorf("%s is held", id)
		}
		if err := locktest.NewKeyed(s, locktest.Long).LockContext(locktest.Within(t), id); err != nil {
			t.Errorf("%s is not free: %v", id, err)
		}
	}
	redistest.Eventually(t, func() bool { return k.Len() == 0 }, "no id is in use")
}

// Promise: nor do LockAlls of different options deadlock, on ids that are
// wanted all the time for longer than a lease lives. Overlap is told by the
// tokens, as a slow machine may lose such short leases: nobody with a lease
// that lives meets a later token.
func TestPromiseLockAllsOfAllKindsGetThere(t *testing.T) {
	const ttl, ids, workers, visits = 400 * time.Millisecond, 4, 3, 8
	for name, kinds := range map[string][]warlock.Option{
		"all":            {nil, warlock.WithoutRenewal(), warlock.WithMaxHold(ttl)},
		"renewed":        {nil, nil, nil},
		"WithoutRenewal": {warlock.WithoutRenewal(), warlock.WithoutRenewal(), warlock.WithoutRenewal()},
		"WithMaxHold":    {warlock.WithMaxHold(ttl), warlock.WithMaxHold(ttl), warlock.WithMaxHold(ttl)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			s := redistest.Start(t)
			var last [ids]atomic.Int64 // the highest token of each id
			var processes []*warlock.Keyed
			var group sync.WaitGroup
			for _, kind := range kinds {
				var opts []warlock.Option
				if kind != nil {
					opts = append(opts, kind)
				}
				k := locktest.NewKeyed(s, ttl, opts...)
				processes = append(processes, k)
				visit := func(chosen []int) {
					leases := make([]*warlock.Lease, len(chosen))
					for n, i := range chosen {
						leases[n] = k.Lease(fmt.Sprint(i))
						if before := last[i].Swap(leases[n].Fence()); before >= leases[n].Fence() && leases[n].Context().Err() == nil {
							t.Errorf("the token of %d is %d after %d", i, leases[n].Fence(), before)
						}
					}
					<-time.After(ttl / 10) // what is done under them
					for n, i := range chosen {
						if now := last[i].Load(); now > leases[n].Fence() && leases[n].Context().Err() == nil {
							t.Errorf("%d is held under %d and %d", i, leases[n].Fence(), now)
						}
					}
				}
				for range workers {
					group.Go(func() {
						for range visits {
							chosen := rand.Perm(ids)[:2+rand.N(2)]
							var names []string
							for _, i := range chosen {
								names = append(names, fmt.Sprint(i))
							}
							unlock, err := k.LockAll(locktest.Within(t), names...)
							if err != nil {
								t.Error(err)
								return
							}
							visit(chosen)
							unlock()
						}
					})
				}
			}
			group.Wait()
			for _, k := range processes {
				locktest.Unused(t, k)
			}
			locktest.OnlyFence(t, s)
		})
	}
}

// The same on a real server, in the best of some tries: on a busy machine the
// goroutines of LockAll may start too late for one round trip.
func TestLockAllOfFreeIDsIsOneRoundTripOnAServer(t *testing.T) {
	const tries = 10
	s := redistest.Start(t)
	if locked, unlocked := locktest.TripsOfLockAll(t, s, tries); locked != 1 || unlocked != 1 {
		t.Errorf("LockAll took %d round trips, and the unlock %d, want 1", locked, unlocked)
	}
	locktest.OnlyFence(t, s)
}
