package contract_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestLockAll(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		k, other := locktest.NewKeyed(s, locktest.LongTTL), locktest.NewKeyed(s, locktest.LongTTL)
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
			t.Errorf("%d IDs are in use, want 3: duplicates count once", k.Len())
		}
		unlock()
		locktest.AssertUnused(t, k)
		locktest.Contains(t, locktest.PanicText(unlock), "LockAll", "twice")
		for _, id := range []string{"a", "b", "c"} {
			if !other.TryLock(id) {
				t.Errorf("%s is not free", id)
			}
			other.Unlock(id)
		}

		if unlock, err = k.LockAll(t.Context()); err != nil {
			t.Fatalf("LockAll without IDs: %v", err)
		}
		unlock()
		locktest.AssertOnlyFences(t, s)
	})
}

// Locking and unlocking free IDs each take one round trip per 1024 IDs, if they were used
// recently. TestNewIDsRarelyTakeTwoRoundTrips covers the others.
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
		if n, _ := s.Admin.Exists(t.Context(), "invoice:0", "invoice:1025").Result(); n != 0 {
			t.Errorf("%d keys are left", n)
		}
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

// With limited leases, a waiting LockAll releases its other IDs after a third
// of the lease's lifetime, or after a twelfth of the TTL if it waits out of
// order. It keeps its position in the queue.
func TestWaitingLockAllReleasesLimitedLeases(t *testing.T) {
	const ttl = 12 * time.Second
	for name, c := range map[string]struct {
		limit warlock.Option
		life  time.Duration
	}{
		"WithoutRenewal":     {warlock.WithoutRenewal(), ttl},
		"WithMaxHold, short": {warlock.WithMaxHold(ttl / 10), ttl},
		"WithMaxHold, long":  {warlock.WithMaxHold(10 * ttl), 10 * ttl},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				holder, next := locktest.NewKeyed(s, locktest.LongTTL), locktest.NewKeyed(s, locktest.LongTTL)
				k := locktest.NewKeyed(s, ttl, c.limit)
				holder.Lock("b")
				finish := startLockAll(t, s, k, "a", "b", "c")
				queued := locktest.Go(func() error { return next.LockContext(t.Context(), "b") })
				redistest.After(t, c.life/3, func() bool { return holder.TryLock("a") }, "a is released")
				holder.Unlock("b")
				wantHeld(t, s, k, "b")
				if err := locktest.WaitExactly(t, ttl/12, queued, "b is released"); err != nil {
					t.Fatal(err)
				}
				s.WaitIdle()
				holder.Unlock("a")
				wantHeld(t, s, k, "a")
				next.Unlock("b")
				finish()
			})
		})
	}
}

func TestLockAllAfterALeaseWasLost(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		k, other := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithLogger(log.Logger())),
			locktest.NewKeyed(s, locktest.LongTTL)
		unlock, err := k.LockAll(t.Context(), "a", "b", "c")
		if err != nil {
			t.Fatal(err)
		}
		s.Expire("invoice:b")
		other.Lock("b")
		unlock()
		locktest.Contains(t, log.String(), "lease lost", "invoice:b")
		locktest.AssertUnused(t, k)
		if other.Lease("b").Context().Err() != nil || s.Get("invoice:b") != other.Lease("b").ID() {
			t.Error("the successor's lease was ended")
		}
		other.Unlock("b")
		locktest.AssertOnlyFences(t, s)
	})
}

// If the server hangs, LockAll returns 300 ms after its context ends: it waits 100 ms
// to leave the queue and 200 ms for its releases, which finish in the background.
func TestPromiseLockAllEndsWithItsContext(t *testing.T) {
	for name, limit := range leaseLimits(locktest.LongTTL) {
		for _, timeouts := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", ContextTimeoutEnabled ", timeouts), func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					client := s.Client(func(o *redis.Options) { o.ContextTimeoutEnabled = timeouts })
					k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL, limit...)
					cancelLockAll(t, s, k, 300*time.Millisecond, func() {
						s.WaitIdle()
						s.Pause()
					})
				})
			})
		}
	}
}

// The server hangs after replying to the first attempt for all IDs. The call waits for the reply to
// its next request, and then for its rollback.
func TestLockAllCanceledDuringAttempt(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.InjectFaults(func(int) redistest.Fault {
			if s.Get("invoice:0") != "" {
				s.Pause()
			}
			return redistest.NoFault
		})
		k := locktest.NewKeyed(s, locktest.LongTTL)
		cancelLockAll(t, s, k, 700*time.Millisecond, func() {
			s.WaitIdle()
			s.Link.InjectFaults(nil)
		})
	})
}

// cancelLockAll starts a LockAll whose last ID is busy, and cancels it after hang has
// paused the server. LockAll must return d later. When the server resumes, its locks must be
// free at once, and its place in the queue gone.
func cancelLockAll(
	t *testing.T, s *redistest.Server, k *warlock.Keyed, d time.Duration, hang func(),
) {
	ids, holder := numberedIDs(10), locktest.NewKeyed(s, locktest.LongTTL)
	holder.Lock(ids[9])
	ctx, cancel := context.WithCancel(t.Context())
	done := locktest.Go(func() error { _, err := k.LockAll(ctx, ids...); return err })
	hang()
	wantHeld(t, s, k, ids[:9]...)
	cancel()
	if err := locktest.WaitExactly(t, d, done, "LockAll returns"); !errors.Is(err, context.Canceled) {
		t.Errorf("LockAll: %v", err)
	}
	if slices.ContainsFunc(ids, func(id string) bool { return k.Lease(id) != nil }) {
		t.Error("an ID is still held")
	}
	s.Resume()
	wantFree(t, s, ids[:9]...)
	s.WaitIdle()
	holder.Unlock(ids[9])
	locktest.AssertUnused(t, k)
	locktest.AssertOnlyFences(t, s)
}

// DoAll runs its function under all locks and returns its error unchanged.
func TestDoAll(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		k, failed := locktest.NewKeyed(s, locktest.LongTTL), errors.New("the invoice is paid")
		for _, ids := range [][]string{{"2", "1", "2"}, nil} {
			err := k.DoAll(t.Context(), ids, func(ctx context.Context) error {
				wantHeld(t, s, k, ids...)
				if warlock.LeaseFrom(ctx) != nil {
					t.Error("the context carries one of the leases")
				}
				return failed
			})
			if err != failed || k.Len() != 0 {
				t.Errorf("DoAll(%q): %v, and %d IDs are in use", ids, err, k.Len())
			}
		}
		mustMatch(t, k.DoAll(t.Context(), []string{"1", "{a}:warlock:fence"}, nil), warlock.ErrBadKey)
		locktest.AssertOnlyFences(t, s)
	})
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

// LockAll needs one goroutine per ID, even if the client has sent only batches.
func TestLockAllGoroutineCount(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL)
		ids := numberedIDs(100)
		use := func() {
			if err := k.DoAll(t.Context(), ids, func(context.Context) error { return nil }); err != nil {
				t.Fatal(err)
			}
		}
		use()
		s.WaitIdle()
		before := runtime.NumGoroutine()
		client.AddHook(redistest.Hook{Pipeline: func(
			ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook,
		) error {
			<-time.After(time.Microsecond) // lets finished goroutines exit
			if n := runtime.NumGoroutine() - before; n > len(ids)*3/2 {
				t.Errorf("%d goroutines for %d IDs", n, len(ids))
			}
			return next(ctx, cmds)
		}})
		use()
	})
}

// A LockAll that fails releases its IDs with as few goroutines as an unlock.
func TestFailedLockAllHasFewGoroutines(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const atOnce = 1024
		s.Do("SET", locktest.Prefix+"last", "other")
		ctx, cancel := context.WithCancel(t.Context())
		k := locktest.NewKeyed(s, locktest.LongTTL)
		done := goCall(ctx, lockAllCall(k, append(numberedIDs(2*atOnce), "last")...))
		synctest.Wait()
		s.Link.Freeze()
		cancel()
		mustMatch(t, <-done, context.Canceled)
		var stacks strings.Builder
		_ = pprof.Lookup("goroutine").WriteTo(&stacks, 2)
		if n := strings.Count(stacks.String(), ").unlockOrLog("); n == 0 || n > atOnce {
			t.Errorf("%d goroutines release IDs, want 1 to %d", n, atOnce)
		}
		s.Link.Thaw()
		s.Do("DEL", locktest.Prefix+"last")
		locktest.AssertOnlyFences(t, s)
	})
}
