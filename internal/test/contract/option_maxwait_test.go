package contract_test

import (
	"context"
	"math"
	"runtime"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const maxWait = 200 * time.Millisecond

// A wait ends at WithMaxWait or the context's deadline, whichever comes first. The error names the
// holder, and the call leaves the queue. The work under the lock has no limit.
func TestMaxWait(t *testing.T) {
	eachWaitingDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		holder := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner("api-7"))
		holder.Lock()
		do := newDo(s.Client(), warlock.WithMaxWait(maxWait))
		for timeout, want := range map[time.Duration][]error{
			maxWait + 1: {warlock.ErrNotAcquired},
			maxWait - 1: {warlock.ErrNotAcquired, context.DeadlineExceeded},
		} {
			done := locktest.Go(func() error { return do(deadlineIn(t, timeout), noWork) })
			err := locktest.WaitExactly(t, min(timeout, maxWait), done, "the call gives up")
			wantOnly(t, err, want...)
			locktest.Contains(t, err.Error(), "held by api-7")
			locktest.WaitQueued(t, s, 0)
		}
		holder.Unlock()
		mustMatch(t, do(t.Context(), func(ctx context.Context) error {
			time.Sleep(2 * maxWait)
			return ctx.Err()
		}), nil)
		locktest.AssertOnlyFences(t, s)
	})
}

// While Redis hangs, a wait or a try gives up after WithMaxWait, with ErrUnavailable and no context
// error. It leaves nothing behind.
func TestMaxWaitWithoutRedis(t *testing.T) {
	eachDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		do := newDo(s.Client(), warlock.WithMaxWait(maxWait))
		mustMatch(t, do(t.Context(), noWork), nil)
		s.Link.Freeze()
		wantGivesUp(t, maxWait, 2*maxWait, func(ctx context.Context) error { return do(ctx, noWork) })
		s.Link.Thaw()
		time.Sleep(heldTTL / 2)
		locktest.AssertOnlyFences(t, s)
	})
}

// wantGivesUp checks that call fails with only ErrUnavailable, and how long it takes.
func wantGivesUp(t *testing.T, earliest, latest time.Duration, call contextCall) {
	t.Helper()
	start := time.Now()
	wantOnly(t, call(t.Context()), warlock.ErrUnavailable)
	if took := time.Since(start); took < earliest || took > latest {
		t.Errorf("the call took %v, want %v to %v", took, earliest, latest)
	}
}

func TestMaxWaitFollowsTheClock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL))
		clock := clockwork.NewFakeClock()
		m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithClock(clock),
			warlock.WithMaxWait(maxWait))
		done := locktest.Go(func() error { return m.LockContext(t.Context()) })
		time.Sleep(2 * maxWait)
		if len(done) > 0 {
			t.Fatal("the wait ended before the clock advanced")
		}
		clock.Advance(maxWait)
		wantOnly(t, locktest.Wait(t, done, "the call gives up"), warlock.ErrNotAcquired)
	})
}

// A limit that leaves no time for a request, as when it lacks its unit, means one attempt. For
// calls by key, so does a limit that is not positive.
func TestMaxWaitWithoutTimeLeft(t *testing.T) {
	check := func(t *testing.T, s *redistest.Server, do doCall) {
		s.Link.SetDelay(time.Millisecond)
		mustMatch(t, do(t.Context(), noWork), nil)
		holder := mutexOf(s.Client())
		holder.Lock()
		defer holder.Unlock()
		wantOnly(t, do(deadlineIn(t, time.Second), noWork), warlock.ErrNotAcquired)
	}
	eachWaitingDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		check(t, s, newDo(s.Client(), warlock.WithMaxWait(250)))
	})
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, d := range []time.Duration{0, -time.Second} {
			byKey := formsOfDo()["by key"]
			check(t, s, byKey(s.Client(), warlock.WithMaxWait(d), warlock.WithRetry(3, time.Hour)))
		}
	})
}

// One attempt gives Redis a second or two, however distant it is, and by the real clock. The call
// then takes a moment to withdraw.
func TestNoWaitWithoutRedis(t *testing.T) {
	for _, delay := range []time.Duration{0, 100 * time.Millisecond} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithClock(clockwork.NewFakeClock()))
			s.Link.SetDelay(delay)
			mustMatch(t, k.Do(t.Context(), "first", noWork), nil)
			s.Link.Freeze()
			f := locktest.KeyedWriteLocker(k.WithMaxWait(0), locktest.ID)
			for _, call := range []contextCall{
				tryLockErr(f.TryLockContext), f.LockContext, lockAllCall(k.WithMaxWait(0), "a", "b"),
			} {
				wantGivesUp(t, time.Second, 2*time.Second+maxCleanupTimeout, call)
			}
		})
	}
}

// One attempt has time for WAIT, also behind another, so a missing replica does not look like an
// outage.
func TestNoWaitLeavesTimeForReplicas(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetReplicas(0)
		loadLeaseScripts(t, s)
		s.Link.SetDelay(time.Millisecond)
		m := locktest.NewMutex(s, locktest.LongTTL, oneReplica).WithMaxWait(0)
		try := tryLockError(t, locktest.WriteLocker(m))
		mustMatch(t, try(t.Context()), warlock.ErrNotDurable)

		locktest.NewMutex(s, locktest.LongTTL).Lock()
		first := goCall(t.Context(), try)
		s.WaitIdle()
		mustMatch(t, try(t.Context()), nil)
		mustMatch(t, <-first, nil)
	})
}

// A firewall may forget the connections between any two runs of a rare job. Its attempt has time to
// replace them, even if that takes more than a second.
func TestNoWaitLeavesTimeToReconnect(t *testing.T) {
	for _, trip := range redistest.SampleFirst[time.Duration](50, 40, 30, 25, 10) {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := idleClient(t, s)
			s.Link.SetDelay(trip * time.Millisecond / 2)
			run := func() {
				t.Helper()
				ran, err := warlock.TryDo(t.Context(), client, locktest.Key, locktest.LongTTL,
					noWork, warlock.WithMaxWait(0))
				if !ran {
					t.Errorf("with a round trip of %d ms: %v", trip, err)
				}
			}
			run() // loads the scripts
			run()
			time.Sleep(time.Minute)
			runtime.GC() // drops all that the library keeps only for calls in progress
			s.Link.Silence()
			run()
		})
	}
}

// operations.md recommends 250 ms for a Redis that is 10 ms away. That is enough for the first call
// of a client with TLS and a hook, on a server that has no scripts yet.
func TestRecommendedMaxWait(t *testing.T) {
	const roundTrip, recommended = 10 * time.Millisecond, 250 * time.Millisecond
	eachWaitingDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		s.Link.SetDelay(roundTrip / 2)
		s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
		newClient := func() *redis.Client {
			client := s.Client()
			client.AddHook(redistest.Hook{})
			return client
		}
		limit := warlock.WithMaxWait(recommended)
		holder := warlock.NewMutex(newClient(), locktest.Key, locktest.LongTTL, limit)
		mustMatch(t, holder.LockContext(t.Context()), nil)
		mustMatch(t, newDo(newClient(), limit)(t.Context(), noWork), warlock.ErrNotAcquired)
		holder.Unlock()
		time.Sleep(time.Second) // for the withdrawal
	})
}

// views returns, for each lock type, a function that applies the method WithMaxWait to one lock.
func views(s *redistest.Server, o warlock.Option) map[string]func(time.Duration) locktest.Locker {
	const ttl = locktest.LongTTL
	m, rw := locktest.NewMutex(s, ttl, o), locktest.NewRW(s, ttl, o)
	k, sem := locktest.NewKeyed(s, ttl, o), newSemaphore(s, 1, o)
	type locker = locktest.Locker
	return map[string]func(time.Duration) locker{
		"Mutex":   func(d time.Duration) locker { return locktest.WriteLocker(m.WithMaxWait(d)) },
		"RWMutex": func(d time.Duration) locker { return locktest.WriteLocker(rw.WithMaxWait(d)) },
		"Keyed": func(d time.Duration) locker {
			return locktest.KeyedWriteLocker(k.WithMaxWait(d), locktest.ID)
		},
		"Semaphore": func(d time.Duration) locker {
			view := sem.WithMaxWait(d)
			return locker{LockContext: view.Acquire, UnlockContext: view.ReleaseContext, Do: view.Do}
		},
	}
}

// The method gives each call its own limit, shorter or longer than the option's, on the same lock.
func TestMaxWaitMethod(t *testing.T) {
	for _, option := range []time.Duration{time.Nanosecond, time.Second} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			for _, view := range views(s, warlock.WithMaxWait(option)) {
				mustMatch(t, view(0).LockContext(t.Context()), nil)
				s.Do("DEL", locktest.Key) // from now on, only the shared queue excludes the others
				patient := locktest.Go(func() error { return view(time.Hour).Do(t.Context(), noWork) })
				for _, d := range []time.Duration{-time.Second, 0, maxWait, 2 * time.Second} {
					err := returnsAfter(t.Context(), t, max(d, 0), view(d).LockContext)
					wantOnly(t, err, warlock.ErrNotAcquired)
				}
				mustMatch(t, view(maxWait).UnlockContext(t.Context()), warlock.ErrLeaseLost)
				succeedsAtOnce(t, s, patient, "the patient call has the lock")
			}
		})
	}
}

// The longest duration lifts a default limit, of either kind, and overflows nothing.
func TestMaxWaitMethodLiftsTheLimit(t *testing.T) {
	for _, limit := range []warlock.Option{warlock.WithMaxWait(maxWait), warlock.WithRetry(1, 0)} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			calls := []func(context.Context, func(context.Context) error) error{
				func(ctx context.Context, fn func(context.Context) error) error {
					k := locktest.NewKeyed(s, locktest.LongTTL, limit)
					return k.WithMaxWait(math.MaxInt64).DoAll(ctx, []string{"1", locktest.ID}, fn)
				},
			}
			for _, view := range views(s, limit) {
				calls = append(calls, view(math.MaxInt64).Do)
			}
			holder := locktest.NewMutex(s, locktest.LongTTL)
			for _, do := range calls {
				holder.Lock()
				patient := locktest.Go(func() error { return do(t.Context(), noWork) })
				time.Sleep(100 * maxWait)
				locktest.WaitQueued(t, s, 1)
				holder.Unlock()
				succeedsAtOnce(t, s, patient, "the patient call has the lock")
			}
		})
	}
}

// Without a wait, DoAll tries each ID once, and keeps none if one is busy.
func TestNoWaitTriesSeveralIDs(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL)
		ids := []string{"1", locktest.ID, "9"}
		try := func(ctx context.Context) error { return k.WithMaxWait(0).DoAll(ctx, ids, noWork) }
		mustMatch(t, returnsAfter(t.Context(), t, 0, try), nil)

		holder := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner("api-7"))
		holder.Lock()
		err := returnsAfter(t.Context(), t, 0, try)
		wantOnly(t, err, warlock.ErrNotAcquired)
		locktest.Contains(t, err.Error(), locktest.Key, "held by api-7")
		holder.Unlock()
		locktest.AssertOnlyFences(t, s)
	})
}
