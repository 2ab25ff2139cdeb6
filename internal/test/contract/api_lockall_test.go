package contract_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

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

// warmUp uses ids until k has its connections and scripts, so that a later delay adds no dials.
func warmUp(t *testing.T, s *redistest.Server, k *warlock.Keyed, ids []string) {
	t.Helper()
	for range 3 {
		mustMatch(t, k.DoAll(t.Context(), ids, noWork), nil)
		s.WaitIdle()
		time.Sleep(time.Millisecond) // for new fencing tokens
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

// wantTaken checks that all ids are locked on the server.
func wantTaken(t *testing.T, s *redistest.Server, ids ...string) {
	t.Helper()
	s.WaitIdle()
	for _, id := range ids {
		if s.Get(locktest.Prefix+id) == "" {
			t.Fatalf("%s is free", id)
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

// The error stays short, however many leases were lost.
func TestDoAllLosesManyLeases(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL, silently)
		err := k.DoAll(t.Context(), numberedIDs(50), func(context.Context) error {
			s.Do("FLUSHDB")
			return nil
		})
		mustMatch(t, err, warlock.ErrLeaseLost)
		locktest.Contains(t, err.Error(), `"invoice:0"`, "; and 47 more")
		if n := strings.Count(err.Error(), "invoice:"); n != 3 {
			t.Errorf("the error names %d IDs, want 3: %v", n, err)
		}
	})
}

// Of two tries of the same free IDs, one wins, although each is nearer to one of the masters.
func TestOneOfTwoTriesOfSeveralWins(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		// The first has the ID that it reaches at once, before the second starts and takes the other.
		slow := new(redistest.Link)
		var tries []contextCall
		for _, lower := range []*redistest.Link{slow, new(redistest.Link)} {
			k := warlock.NewKeyed(splitClient(t, s, lower), locktest.Prefix, locktest.LongTTL)
			warmUp(t, s, k, numberedIDs(10))
			tries = append(tries, lockAllCall(k.WithMaxWait(0), numberedIDs(10)...))
		}
		slow.SetDelay(farTrip / 2)
		first := goCall(t.Context(), tries[0])
		synctest.Wait()
		errs := []error{tries[1](t.Context()), <-first}
		if (errs[0] == nil) == (errs[1] == nil) {
			t.Fatalf("the tries return %v, want one to succeed", errs)
		}
		wantOnly(t, errors.Join(errs...), warlock.ErrNotAcquired)
	})
}

// A call whose context has ended does no work for each ID.
func TestLockAllOfManyIDsAfterItsContext(t *testing.T) {
	k := warlock.NewKeyed(redistest.StartMini(t).Client(), locktest.Prefix, locktest.LongTTL)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	call := lockAllCall(k, numberedIDs(100_000)...)
	if n := testing.AllocsPerRun(3, func() { wantOnly(t, call(ctx), context.Canceled) }); n > 1000 {
		t.Errorf("the call allocates %v objects", n)
	}
	mustMatch(t, lockAllCall(k)(ctx), nil) // without IDs, there is nothing to wait for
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
		wantTaken(t, s, "1", "2")
		close(pause.resume)
		succeedsAtOnce(t, s, other, "Do returns")
		all.Succeeds()
	})
}
