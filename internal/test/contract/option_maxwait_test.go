package contract_test

import (
	"context"
	"errors"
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

// boundedCalls are the calls that WithMaxWait bounds. Each waits for locktest.Key.
var boundedCalls = map[string]func(context.Context, *warlock.Keyed) error{
	"LockContext": func(ctx context.Context, k *warlock.Keyed) error {
		return k.LockContext(ctx, locktest.ID)
	},
	"RLockContext": func(ctx context.Context, k *warlock.Keyed) error {
		return k.RLockContext(ctx, locktest.ID)
	},
	"Do":  func(ctx context.Context, k *warlock.Keyed) error { return k.Do(ctx, locktest.ID, nil) },
	"RDo": func(ctx context.Context, k *warlock.Keyed) error { return k.RDo(ctx, locktest.ID, nil) },
	"LockAll": func(ctx context.Context, k *warlock.Keyed) error {
		_, err := k.LockAll(ctx, "1", locktest.ID)
		return err
	},
}

func eachBoundedCall(
	t *testing.T,
	test func(*testing.T, *redistest.Server, func(context.Context, *warlock.Keyed) error),
) {
	for name, call := range boundedCalls {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, call) })
		})
	}
}

// A wait ends at WithMaxWait or the context's deadline, whichever comes first.
// The error names the holder, and the call leaves nothing behind.
func TestMaxWait(t *testing.T) {
	eachBoundedCall(t, func(
		t *testing.T, s *redistest.Server, call func(context.Context, *warlock.Keyed) error,
	) {
		holder := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner("api-7/4711"))
		id := locktest.Lock(t, holder).ID()
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithMaxWait(maxWait))
		for timeout, want := range map[time.Duration][]error{
			maxWait + 1: {warlock.ErrNotAcquired},
			maxWait - 1: {warlock.ErrNotAcquired, context.DeadlineExceeded},
		} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			done := locktest.Go(func() error { return call(ctx, k) })
			err := locktest.WaitExactly(t, min(timeout, maxWait), done, "the call gives up")
			wantOnly(t, err, want...)
			busy := new(warlock.BusyError)
			if !errors.As(err, &busy) || busy.Owner != "api-7/4711" || busy.Holder != id {
				t.Errorf("%v does not name the holder", err)
			}
			locktest.WaitQueued(t, s, 0)
			locktest.AssertUnused(t, k)
		}
	})
}

// In an outage, WithMaxWait gives ErrUnavailable, not a context error.
func TestMaxWaitWithoutRedis(t *testing.T) {
	const cleanup = 100 * time.Millisecond // how long a call waits to leave the queue
	for name, fail := range map[string]func(*redistest.Link){
		"down": (*redistest.Link).Down, "frozen": (*redistest.Link).Freeze,
	} {
		t.Run(name, func(t *testing.T) {
			eachBoundedCall(t, func(
				t *testing.T, s *redistest.Server, call func(context.Context, *warlock.Keyed) error,
			) {
				k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithMaxWait(maxWait))
				fail(s.Link)
				done := locktest.Go(func() error { return call(t.Context(), k) })
				err := locktest.WaitExactly(t, maxWait+cleanup, done, "the call gives up")
				wantOnly(t, err, warlock.ErrUnavailable)
			})
		})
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

func TestMaxWaitDoesNotLimitTheHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithMaxWait(maxWait))
		work := func(ctx context.Context) error { time.Sleep(2 * maxWait); return ctx.Err() }
		ctx := t.Context()
		err := errors.Join(k.Do(ctx, "1", work), k.RDo(ctx, "1", work), k.DoAll(ctx, []string{"1"}, work))
		if err != nil {
			t.Error(err)
		}
		locktest.AssertUnused(t, k)
		locktest.AssertOnlyFences(t, s)
	})
}

// For calls by key, a wait that is not positive means one attempt.
func TestMaxWaitWithoutTimeLeft(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		client, holder, start := s.Client(), locktest.NewMutex(s, locktest.LongTTL), time.Now()
		ended, cancel := context.WithDeadline(t.Context(), start)
		defer cancel()
		for _, d := range []time.Duration{0, -time.Second} {
			opts := append([]warlock.Option{warlock.WithMaxWait(d), warlock.WithRetry(3, time.Hour)},
				mode...)
			want := func(ctx context.Context, want error) {
				t.Helper()
				mustMatch(t, useAcquire(client, opts...).once(ctx), want)
				mustMatch(t, warlock.Do(ctx, client, locktest.Key, acquireTTL, context.Cause, opts...), want)
				l, err := warlock.TryAcquire(ctx, client, locktest.Key, acquireTTL, opts...)
				if err == nil {
					err = l.Release(ctx)
				}
				mustMatch(t, err, want)
			}
			want(t.Context(), nil)
			want(ended, context.DeadlineExceeded)
			holder.Lock()
			want(t.Context(), warlock.ErrNotAcquired)
			holder.Unlock()
		}
		if time.Since(start) != 0 {
			t.Errorf("the calls waited for %v", time.Since(start))
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// A triedCall returns a call that makes one attempt on locktest.Key, with a long TTL.
type triedCall func(*redis.Client, warlock.Option) func(context.Context) (bool, error)

// eachTry runs test in a bubble for each kind of try.
func eachTry(t *testing.T, test func(*testing.T, *redistest.Server, triedCall)) {
	const key, ttl = locktest.Key, locktest.LongTTL
	type try = func(context.Context) (bool, error)
	tries := map[string]triedCall{
		"TryDo": func(c *redis.Client, o warlock.Option) try {
			return func(ctx context.Context) (bool, error) {
				return warlock.TryDo(ctx, c, key, ttl, noWork, o)
			}
		},
		"TryAcquire": func(c *redis.Client, o warlock.Option) try {
			return func(ctx context.Context) (bool, error) {
				l, err := warlock.TryAcquire(ctx, c, key, ttl, o, warlock.WithShared())
				return l != nil, err
			}
		},
	}
	for name, newLocker := range lockersAndPermit() {
		tries[name] = func(c *redis.Client, o warlock.Option) try {
			return newLocker(c, ttl, o).TryLockContext
		}
	}
	for name, call := range tries {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, call) })
		})
	}
}

// While Redis hangs, a try gives up after WithMaxWait, as it would at a deadline. It leaves nothing
// behind.
func TestMaxWaitBoundsATry(t *testing.T) {
	for _, d := range []time.Duration{250 * time.Millisecond, 2 * time.Second} {
		eachTry(t, func(t *testing.T, s *redistest.Server, newTry triedCall) {
			cacheScripts(t, s)
			client := s.Client()
			learnPrefix(t, client)
			try := tryLockErr(newTry(client, warlock.WithMaxWait(d)))
			s.Link.Freeze()
			err := returnsAfter(t.Context(), t, d+cleanupTimeout, try)
			wantOnly(t, err, warlock.ErrUnavailable)
			s.Link.Thaw()
			time.Sleep(repeatReleaseDelay)
			locktest.AssertOnlyFences(t, s)
		})
	}
}

// A wait without time left is a try too, and does not depend on the injected clock.
func TestMaxWaitWithoutTimeLeftOrRedis(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		clock := warlock.WithClock(clockwork.NewFakeClock())
		acquire := useAcquire(s.Client(), warlock.WithMaxWait(0), clock).once
		s.Link.Freeze()
		err := returnsAfter(t.Context(), t, time.Second+cleanupTimeout, acquire)
		wantOnly(t, err, warlock.ErrUnavailable)
	})
}

func TestTinyMaxWaitLeavesATryASecond(t *testing.T) {
	eachTry(t, func(t *testing.T, s *redistest.Server, newTry triedCall) {
		try := newTry(s.Client(), warlock.WithMaxWait(time.Nanosecond))
		s.Link.Freeze()
		time.AfterFunc(time.Second-time.Millisecond, s.Link.Thaw)
		if locked, err := try(t.Context()); !locked || err != nil {
			t.Errorf("got %v, %v on a free lock", locked, err)
		}
	})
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
	for _, trip := range []time.Duration{10, 25, 30, 40, 50} {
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

// However distant Redis is, a call that does not wait withdraws after two seconds.
func TestNoWaitBoundsADistantTry(t *testing.T) {
	const withdrawal = 500 * time.Millisecond // the longest wait to leave the queue
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL).WithMaxWait(0)
		s.Link.SetDelay(100 * time.Millisecond)
		m.Lock()
		locktest.Unlock(t, m)
		s.Link.Freeze()
		err := returnsAfter(t.Context(), t, 2*time.Second+withdrawal, tryLockErr(m.TryLockContext))
		wantOnly(t, err, warlock.ErrUnavailable)
	})
}

// operations.md recommends 250 ms for a Redis that is 10 ms away. That is enough for the first call
// of a client with TLS and a hook, on a server that has no scripts yet.
func TestRecommendedMaxWait(t *testing.T) {
	const roundTrip, recommended = 10 * time.Millisecond, 250 * time.Millisecond
	eachBoundedCall(t, func(
		t *testing.T, s *redistest.Server, call func(context.Context, *warlock.Keyed) error,
	) {
		s.Link.SetDelay(roundTrip / 2)
		s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
		newProcess := func() *warlock.Keyed {
			client := s.Client()
			client.AddHook(redistest.Hook{})
			return warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL,
				warlock.WithMaxWait(recommended))
		}
		holder := newProcess()
		mustMatch(t, holder.LockContext(t.Context(), locktest.ID), nil)
		mustMatch(t, call(t.Context(), newProcess()), warlock.ErrNotAcquired)
		holder.Unlock(locktest.ID)
		time.Sleep(time.Second) // for the withdrawal
	})
}

// A limit that leaves no time for a request, as when it lacks its unit, means one attempt.
func TestMaxWaitWithoutAUnit(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		s.Link.SetDelay(time.Millisecond)
		f := newLocker(s.Client(), locktest.LongTTL, warlock.WithMaxWait(250))
		mustMatch(t, f.Do(t.Context(), noWork), nil)
		other := locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, other)
		wantOnly(t, f.LockContext(t.Context()), warlock.ErrNotAcquired)
		locktest.Unlock(t, other)
		mustMatch(t, warlock.Do(t.Context(), s.Client(), locktest.Key, locktest.LongTTL, noWork,
			warlock.WithMaxWait(250)), nil)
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

		s.Link.Freeze()
		err = returnsAfter(t.Context(), t, time.Second+cleanupTimeout, try)
		wantOnly(t, err, warlock.ErrUnavailable)
	})
}
