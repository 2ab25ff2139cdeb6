package contract_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// LockAll counts duplicates once, and accepts an empty list.
func TestLockAll(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL)
		unlock := lockAllOf(t, k, []string{"b", "a", "c", "a", "b"})
		wantHeld(t, s, k, "a", "b", "c")
		if k.Len() != 3 {
			t.Errorf("%d IDs are in use, want 3", k.Len())
		}
		unlock()
		locktest.AssertUnused(t, k)
		locktest.Contains(t, locktest.PanicText(unlock), "LockAll", "twice")
		lockAllOf(t, k, nil)()
		locktest.AssertOnlyFences(t, s)
	})
}

// tripsOfLockAll locks and unlocks ids, and returns the round trips of each step.
func tripsOfLockAll(
	t *testing.T, k *warlock.Keyed, trips *atomic.Int64, ids []string,
) (locked, unlocked int64) {
	t.Helper()
	trips.Store(0)
	unlock := lockAllOf(t, k, ids)
	locked = trips.Swap(0)
	if k.Len() != len(ids) {
		t.Fatalf("%d of %d IDs are locked", k.Len(), len(ids))
	}
	unlock()
	return locked, trips.Load()
}

// Locking and unlocking free IDs each take one round trip per 1024 IDs, if they were used
// recently.
func TestLockAllOfFreeIDsIsOneRoundTrip(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL)
		trips := locktest.CountTrips(client)
		use := func(n int) (locked, unlocked int64) {
			time.Sleep(time.Millisecond) // for new fencing tokens
			return tripsOfLockAll(t, k, trips, numberedIDs(n))
		}
		for _, id := range numberedIDs(1026) {
			k.Lock(id)
			k.Unlock(id)
		}
		use(2) // connects
		use(2) // loads the multi-key scripts
		for n, want := range map[int]int64{1024: 1, 1026: 2} {
			if locked, unlocked := use(n); locked != want || unlocked != want {
				t.Errorf("%d IDs: %d round trips to lock and %d to unlock, want %d", n, locked, unlocked, want)
			}
		}
		locktest.AssertUnused(t, k)
		wantFree(t, s, "0", "1025")
	})
}

// startLockAll calls LockAll in a goroutine and returns once it blocks. finish
// checks that LockAll has returned and holds all ids, then unlocks them.
func startLockAll(
	t *testing.T, s *redistest.Server, k *warlock.Keyed, ids ...string,
) (finish func()) {
	var unlock func()
	done := locktest.Go(func() (err error) {
		unlock, err = k.LockAll(t.Context(), ids...)
		return err
	})
	s.WaitIdle()
	return func() {
		t.Helper()
		if err := locktest.Wait(t, done, "LockAll returns"); err != nil {
			t.Fatal(err)
		}
		wantHeld(t, s, k, ids...)
		unlock()
		locktest.AssertUnused(t, k)
		locktest.AssertOnlyFences(t, s)
	}
}

// wantHeld checks that k holds all ids, both locally and on the server.
func wantHeld(t *testing.T, s *redistest.Server, k *warlock.Keyed, ids ...string) {
	t.Helper()
	s.WaitIdle()
	for _, id := range ids {
		if l := k.Lease(id); l == nil || l.Context().Err() != nil || s.Get(locktest.Prefix+id) != l.ID() {
			t.Fatalf("%s is not held", id)
		}
	}
}

func wantFree(t *testing.T, s *redistest.Server, ids ...string) {
	t.Helper()
	s.WaitIdle()
	for _, id := range ids {
		if holder := s.Get(locktest.Prefix + id); holder != "" {
			t.Fatalf("%s is held by %s", id, holder)
		}
	}
}

// A LockAll that fails holds nothing.
func TestLockAllThatFails(t *testing.T) {
	held := []any{"SET", "invoice:b", "other", "PX", 600_000}
	for name, c := range map[string]struct {
		command  []any
		timeout  time.Duration
		opts     []warlock.Option
		want     []error
		wantText string
	}{
		"context ends": {
			held, time.Second, nil,
			[]error{context.DeadlineExceeded, warlock.ErrNotAcquired}, `"invoice:b"`,
		},
		"context has ended": {held, 0, nil, []error{context.DeadlineExceeded}, "deadline exceeded"},
		"limited attempts": {
			held, time.Hour, []warlock.Option{warlock.WithRetry(2, time.Second)},
			[]error{warlock.ErrNotAcquired}, `"invoice:b"`,
		},
		"wrong type": {[]any{"RPUSH", "invoice:b", "data"}, time.Hour, nil, nil, "WRONGTYPE"},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				s.Do(c.command...)
				k := locktest.NewKeyed(s, locktest.LongTTL, c.opts...)
				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				_, err := k.LockAll(ctx, "a", "b", "c")
				wantOnly(t, err, c.want...)
				locktest.Contains(t, fmt.Sprint(err), c.wantText)
				locktest.AssertUnused(t, k)
				s.Do("DEL", "invoice:b")
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// A LockAll that fails releases its IDs with as few goroutines as an unlock.
func TestFailedLockAllHasFewGoroutines(t *testing.T) {
	redistest.SkipUnlessLong(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const atOnce = 1024
		s.Do("SET", locktest.Prefix+"last", "other")
		ctx, cancel := context.WithCancel(t.Context())
		k, before := locktest.NewKeyed(s, locktest.LongTTL), runtime.NumGoroutine()
		done := goCall(ctx, lockAllCall(k, append(numberedIDs(2*atOnce), "last")...))
		synctest.Wait()
		s.Link.Freeze()
		cancel()
		mustMatch(t, <-done, context.Canceled)
		if n := runtime.NumGoroutine() - before; n < atOnce/2 || n > atOnce*3/2 {
			t.Errorf("%d goroutines release %d IDs, want about %d", n, 2*atOnce, atOnce)
		}
		s.Link.Thaw()
		s.Do("DEL", locktest.Prefix+"last")
		locktest.AssertOnlyFences(t, s)
	})
}

// All IDs are held when LockAll returns, although a lease was lost during its wait.
func TestPromiseLockAllHoldsAll(t *testing.T) {
	const ttl = 9 * time.Second
	for name, opts := range map[string][]warlock.Option{
		"renewed": nil, "WithoutRenewal": {warlock.WithoutRenewal()},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				holder, k := locktest.NewKeyed(s, locktest.LongTTL), locktest.NewKeyed(s, ttl, opts...)
				holder.Lock("b")
				finish := startLockAll(t, s, k, "a", "b")
				first := k.Lease("a").Context()
				s.Do("DEL", "invoice:a")
				locktest.WaitWithin(t, ttl/3+batchDelay, first.Done(), "the lease ends")
				s.WaitIdle()
				holder.Unlock("b")
				finish()
			})
		})
	}
}

// The unlock logs a lost lease, and leaves the next holder alone.
func TestLockAllAfterALeaseWasLost(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		log, other := new(redistest.Log), locktest.NewKeyed(s, locktest.LongTTL)
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithLogger(log.Logger()))
		unlock := lockAllOf(t, k, []string{"a", "b", "c"})
		s.Expire("invoice:b")
		other.Lock("b")
		unlock()
		locktest.Contains(t, log.String(), "lease lost", "invoice:b")
		locktest.AssertUnused(t, k)
		wantHeld(t, s, other, "b")
		wantFree(t, s, "a", "c")
	})
}

// If the server hangs, LockAll returns within a second after its context ends. Its locks and its
// place in the queue are gone as soon as the server resumes.
func TestPromiseLockAllEndsWithItsContext(t *testing.T) {
	for name, limit := range leaseLimits(locktest.LongTTL) {
		for _, hangs := range []string{"after the first attempt", "during the wait"} {
			t.Run(name+", "+hangs, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					k := locktest.NewKeyed(s, locktest.LongTTL, limit...)
					holder := locktest.NewKeyed(s, locktest.LongTTL)
					holder.Lock("c")
					s.Link.InjectFaults(func(int) redistest.Fault {
						if hangs == "after the first attempt" && s.Get("invoice:a") != "" {
							s.Pause()
						}
						return redistest.NoFault
					})
					ctx, cancel := context.WithCancel(t.Context())
					done := goCall(ctx, lockAllCall(k, "a", "b", "c"))
					wantHeld(t, s, k, "a", "b")
					s.Link.InjectFaults(nil)
					s.Pause()

					cancel()
					mustMatch(t, locktest.WaitWithin(t, time.Second, done, "it returns"), context.Canceled)
					if k.Lease("a") != nil || k.Lease("b") != nil {
						t.Error("an ID is still held")
					}
					s.Resume()
					wantFree(t, s, "a", "b")
					holder.Unlock("c")
					locktest.AssertUnused(t, k)
					locktest.AssertOnlyFences(t, s)
				})
			})
		}
	}
}

// The first lost lease ends the context. The error names each lost lease, in one line.
func TestDoAllLosesLeases(t *testing.T) {
	const ttl = 9 * time.Second
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, ttl)
		err := k.DoAll(t.Context(), []string{"1", "2", "3"}, func(ctx context.Context) error {
			s.Do("DEL", "invoice:2")
			locktest.WaitWithin(t, ttl/3+batchDelay, ctx.Done(), "the context ends at the next renewal")
			if cause := context.Cause(ctx); !errors.Is(cause, warlock.ErrLeaseLost) {
				t.Errorf("the cause is %v", cause)
			}
			s.Do("DEL", "invoice:3")
			return ctx.Err()
		})
		if !errors.Is(err, warlock.ErrLeaseLost) || errors.Is(err, context.Canceled) ||
			strings.Contains(err.Error(), "\n") {
			t.Fatalf("DoAll returns %q, want ErrLeaseLost alone, in one line", err)
		}
		locktest.Contains(t, err.Error(), `"invoice:2"`, `"invoice:3"`)
		locktest.AssertUnused(t, k)
		locktest.AssertOnlyFences(t, s)
	})
}

// leaseLimits returns options under which a lease lasts forever, one TTL, or two.
func leaseLimits(ttl time.Duration) map[string][]warlock.Option {
	return map[string][]warlock.Option{
		"renewed":        nil,
		"WithoutRenewal": {warlock.WithoutRenewal()},
		"WithMaxHold":    {warlock.WithMaxHold(ttl)},
	}
}

// keepContended has n processes take turns on id, so that one is always waiting.
func keepContended(t *testing.T, s *redistest.Server, id string, n int, hold time.Duration) {
	var others sync.WaitGroup
	for range n {
		k := locktest.NewKeyed(s, locktest.LongTTL)
		others.Go(func() {
			for k.LockContext(t.Context(), id) == nil {
				time.Sleep(hold)
				k.Unlock(id)
			}
		})
		s.WaitIdle()
	}
	t.Cleanup(others.Wait)
}

// LockAll succeeds on contended IDs even if the wait for one outlasts a lease.
func TestPromiseLockAllUnderContention(t *testing.T) {
	const ttl, long, short = 3 * time.Second, 1500 * time.Millisecond, 110 * time.Millisecond
	ids := []string{"a", "m", "z"}
	limits, positions := leaseLimits(ttl), map[string]string{"first": "a", "middle": "m", "last": "z"}
	for name, limit := range limits {
		for _, slow := range redistest.SampleFor(name, limits, positions) {
			t.Run(name+", "+slow, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					for _, id := range ids {
						if id == slow {
							keepContended(t, s, id, 3, long)
						} else {
							keepContended(t, s, id, 2, short)
						}
					}
					k := locktest.NewKeyed(s, ttl, limit...)
					// One pass through the slow queue, and two through each of the others.
					ctx, cancel := context.WithTimeout(t.Context(), 3*long+2*2*2*short)
					defer cancel()
					unlock, err := k.LockAll(ctx, ids...)
					if err != nil {
						t.Fatal(err)
					}
					wantHeld(t, s, k, ids...)
					unlock()
					locktest.AssertUnused(t, k)
				})
			})
		}
	}
}

// LockAll calls exclude each other and do not deadlock, whatever the order of
// their IDs and the limits on their leases.
func TestPromiseLockAllDoesNotDeadlock(t *testing.T) {
	const ttl = time.Second
	for _, limits := range redistest.SampleFirst(
		[]string{"WithoutRenewal", "WithoutRenewal", "WithoutRenewal"},
		[]string{"renewed", "WithoutRenewal", "WithMaxHold"},
		[]string{"renewed", "renewed", "renewed"},
	) {
		t.Run(strings.Join(limits, ", "), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				var holders [4]atomic.Int64
				var workers sync.WaitGroup
				for i, limit := range limits {
					client := s.Client(func(o *redis.Options) { o.ContextTimeoutEnabled = i%2 == 0 })
					k := warlock.NewKeyed(client, locktest.Prefix, ttl, leaseLimits(ttl)[limit]...)
					defer locktest.AssertUnused(t, k)
					for j := range 3 {
						random := rand.New(rand.NewPCG(uint64(i), uint64(j)))
						workers.Go(func() {
							for range 4 {
								holdAll(t, k, holders[:], random.Perm(4)[:1+random.IntN(3)], ttl/10)
							}
						})
					}
				}
				workers.Wait()
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// holdAll holds the chosen IDs for d and checks that they have no other holder.
func holdAll(
	t *testing.T, k *warlock.Keyed, holders []atomic.Int64, chosen []int, d time.Duration,
) {
	var ids []string
	for _, i := range chosen {
		ids = append(ids, fmt.Sprint(i))
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := k.DoAll(ctx, ids, func(context.Context) error {
		for _, i := range chosen {
			if holders[i].Add(1) != 1 {
				t.Errorf("%d has two holders", i)
			}
			defer holders[i].Add(-1)
		}
		time.Sleep(d)
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// While one ID waits for another call's request, the other IDs are locked without delay.
func TestLockAllBehindAnotherRequest(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := keyedOf(client)
		mustMatch(t, k.Do(t.Context(), locktest.ID, noWork), nil) // loads the scripts
		redistest.FillPools(t, client, 1, 1)                      // or a lone request is pipelined
		pause := newScriptPause(client)
		pause.armed.Store(true)
		other := locktest.Go(func() error { return k.Do(t.Context(), locktest.ID, noWork) })
		locktest.Wait(t, pause.reached, "the other request is in flight")
		all := locktest.Begin(t, lockAllCall(k, "1", "2", locktest.ID))
		wantHeld(t, s, k, "1", "2")
		close(pause.resume)
		succeedsAtOnce(t, s, other, "Do returns")
		all.Succeeds()
	})
}

// While LockAll waits for an ID, it holds only the IDs that sort before it.
func TestLockAllWaitsInOrder(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, k := locktest.NewKeyed(s, locktest.LongTTL), locktest.NewKeyed(s, locktest.LongTTL)
		holder.Lock("b")
		finish := startLockAll(t, s, k, "d", "c", "b", "a")
		wantHeld(t, s, k, "a")
		wantFree(t, s, "c", "d")
		holder.Unlock("b")
		finish()
	})
}
