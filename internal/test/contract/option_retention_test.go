package contract_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// maxCooldown is the longest time for which recalls suspend retention.
const maxCooldown = 10 * time.Second

// Relocking a retained lock sends no request, but yields a new token and a new context.
func TestPromiseTokensRiseOverRelocks(t *testing.T) {
	eachWriter(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, locktest.LongTTL)
		id := r.Retain()
		var last *warlock.Lease
		for range 10 {
			if n := r.CountRequests(r.Lock); n != 0 {
				t.Errorf("a relock made %d requests", n)
			}
			l := r.Lease()
			if last != nil && l.Fence() <= last.Fence() {
				t.Errorf("token %d after %d", l.Fence(), last.Fence())
			}
			ctx := l.Context()
			r.Unlock()
			if context.Cause(ctx) != context.Canceled {
				t.Errorf("the context ended with %v", context.Cause(ctx))
			}
			last = l
		}
		if got := last.ID(); r.Holder() != id || got == id {
			t.Errorf("ended lease: ID %q; idle lease: ID %q, then %q", got, id, r.Holder())
		}
		next := locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL))
		if next.Fence() <= last.Fence() {
			t.Errorf("another process got token %d after %d", next.Fence(), last.Fence())
		}
	})
}

// Relocks use at most one token per microsecond, plus a burst worth less than a round
// trip. So the next holder's token is higher even if the server loses the fence key.
func TestPromiseTokensRiseOverRelocksAfterDataLoss(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL)
		r.Retain()
		s.Link.SetDelay(10 * time.Microsecond)
		var last int64
		for range 200 {
			last = locktest.MustLock(t, r.Locker).Fence()
			r.Unlock()
		}
		s.Do("FLUSHALL")
		if next := locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL)); next.Fence() <= last {
			t.Errorf("another process got token %d after %d", next.Fence(), last)
		}
	})
}

// A lease is not retained if its holder read the ID or extended it, or if renewal is off.
func TestWhatIsNotRetained(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, locktest.LongTTL)
		r.Retain()
		if id := locktest.MustLock(t, r.Locker).ID(); id != r.Holder() {
			t.Errorf("the ID is %q, but Redis has %q", id, r.Holder())
		}
		r.Unlock()
		r.AssertReleased("its ID was read")

		r.Retain()
		mustMatch(t, locktest.MustLock(t, r.Locker).Extend(t.Context(), 2*locktest.LongTTL), nil)
		r.Unlock()
		r.AssertReleased("it was extended")

		r = locktest.NewRetainer(t, s, newLocker, locktest.LongTTL, warlock.WithoutRenewal())
		for range 3 {
			r.Use()
			r.AssertReleased("it is not renewed")
		}
	})
}

// An ID that is used once costs two requests and is free when Unlock returns,
// so a program that exits then leaves nothing behind.
func TestIDsUsedOnceAreNotRetained(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL, warlock.WithRetention(time.Hour))
		k.Lock("first") // loads the scripts and starts the subscriber
		k.Unlock("first")
		s.WaitIdle()
		scripts := redistest.CountScripts(client)
		for _, id := range numberedIDs(10) {
			k.Lock(id)
			k.Unlock(id)
			if holder, n := s.Get(locktest.Prefix+id), scripts.Swap(0); holder != "" || n != 2 {
				t.Errorf("%q has the lock after %d requests", holder, n)
			}
		}
		locktest.AssertUnused(t, k)
	})
}

// A plain SET NX client cannot recall a lock. It is blocked only for the
// retention time, or for two thirds of the TTL if the lease is no longer renewed.
func TestRetentionEnds(t *testing.T) {
	const ttl = 30 * time.Second
	for idle, opts := range map[time.Duration][]warlock.Option{
		3 * time.Second: {warlock.WithRetention(3 * time.Second)},
		2 * ttl / 3:     {warlock.WithMaxHold(time.Second)},
	} {
		t.Run(idle.String(), func(t *testing.T) {
			writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				r := locktest.NewRetainer(t, s, newLocker, ttl, opts...)
				r.Retain()
				time.Sleep(time.Second / 2)
				r.Use() // retention counts from the last use
				redistest.After(t, idle, keyIsGone(s), "the lock is returned")
				r.AssertUnused(t)
			})
		})
	}
}

// An idle lease is renewed at most once, and released when its second renewal
// is due. A lease in regular use stays retained.
func TestIdleLeaseIsNotRenewed(t *testing.T) {
	const ttl = 9 * time.Second
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, ttl)
		r.Use()
		time.Sleep(time.Second)
		for range 20 {
			r.Use()
			time.Sleep(time.Second)
			if s.Get(locktest.Key) == "" {
				t.Fatal("a lease in regular use was released")
			}
		}
		if n := r.CountRequests(func() { time.Sleep(2*ttl/3 + time.Millisecond) }); n > 2 {
			t.Errorf("%d requests, want a renewal and a release at most", n)
		}
		r.AssertReleased("it was idle for two thirds of the TTL")
		r.AssertUnused(t)
	})
}

// If Redis loses an idle lease, the process finds out at the next renewal.
func TestIdleLeaseIsLost(t *testing.T) {
	const ttl = 9 * time.Second
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, ttl)
		r.Retain()
		s.Do("FLUSHALL")
		other := locktest.NewMutex(s, ttl)
		token := locktest.Lock(t, other).Fence()
		time.Sleep(time.Second)
		ctx := locktest.MustLock(t, r.Locker).Context() // the loss is not known yet
		locktest.WaitWithin(t, ttl/3+batchDelay-time.Second, ctx.Done(), "a renewal finds the loss")
		mustMatch(t, context.Cause(ctx), warlock.ErrLeaseLost)
		r.Unlock()
		locktest.Unlock(t, other)
		wantHigherToken(t, locktest.MustLock(t, r.Locker), token)
	})
}

// Goroutines pass a retained lock among themselves without limit, until another process
// requests it. They then have only the usual time left.
func TestRetainedHandOffsEndAtARecall(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL)
		id := r.Retain()
		takeTurnsAt(t, r.Locker)
		time.Sleep(5 * lock.HandOffTime)
		if s.Get(locktest.Key) != id {
			t.Fatal("the lock went through Redis although no other process wants it")
		}
		other := locktest.NewMutex(s, locktest.LongTTL)
		locktest.Begin(t, other.LockContext).SucceedsAfter(0, lock.HandOffTime+2*time.Millisecond)
	})
}

// takeTurnsAt starts goroutines that hold f in turns of a millisecond, until the test ends.
func takeTurnsAt(t *testing.T, f locktest.Locker) {
	work := func(context.Context) error {
		time.Sleep(time.Millisecond)
		return nil
	}
	for range 3 {
		locktest.Begin(t, func(ctx context.Context) (err error) {
			for err == nil {
				err = f.Do(ctx, work)
			}
			return err
		})
	}
}

// A process can read-lock a lock that it retains for writing, and vice versa. The two still
// exclude each other.
func TestRetainedForTheOtherMode(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		p := locktest.Kinds["Keyed"](client, locktest.LongTTL, warlock.WithRetention(time.Hour))
		writes, reads := p.Lock(locktest.ID)
		for _, pair := range [][2]locktest.Locker{{writes, reads}, {reads, writes}} {
			r := &locktest.Retainer{Locker: pair[0], T: t, S: s, Scripts: redistest.CountScripts(client)}
			other := pair[1]
			r.Retain()
			wantTry(t, other, true)
			time.Sleep(maxCooldown)

			r.Retain()
			r.Lock()
			waiter := locktest.Begin(t, other.LockContext)
			waiter.Blocked()
			r.Unlock()
			waiter.Succeeds()
			other.Unlock()
			time.Sleep(maxCooldown)

			r.Retain()
			locktest.Begin(t, other.LockContext).Succeeds()
			wantTry(t, r.Locker, false)
			other.Unlock()
			time.Sleep(maxCooldown)
		}
		mustMatch(t, writes.Yield(t.Context()), nil)
		p.AssertUnused(t)
		locktest.AssertOnlyFences(t, s)
	})
}

// A wait is canceled just as it is granted the lock. Yield releases the unclaimed lease.
func TestWaitForARetainedLockEndsAtItsGrant(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var waiting func()
		r := locktest.NewRetainer(t, s, locktest.Lockers["Keyed writes"], locktest.LongTTL,
			warlock.WithObserver(observe(func(e warlock.Event) {
				if e.Kind == warlock.EventWaiting {
					waiting()
				}
			})))
		for range 20 { // the waiter's select sees both the grant and the cancellation
			r.Retain()
			r.Lock()
			ctx, cancel := context.WithCancel(t.Context())
			waiting = func() { cancel(); r.Unlock() }
			if r.LockContext(ctx) == nil {
				r.Unlock()
			}
			r.AssertUnused(t)
			if err := r.Yield(t.Context()); err != nil || s.Get(locktest.Key) != "" {
				t.Fatalf("Yield: %v; the key has %q", err, s.Get(locktest.Key))
			}
		}
	})
}

// A hook's panic during the release of an idle lease reaches a caller, and the lock stays usable.
func TestHookPanicsInIdleRelease(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		var panics atomic.Bool
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) {
			if panics.Load() {
				panic("a hook")
			}
		}))
		m := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL,
			warlock.WithRetention(time.Hour), silently)
		r := &locktest.Retainer{Locker: locktest.WriteLocker(m), T: t, S: s,
			Scripts: redistest.CountScripts(client)}
		for name, f := range map[string]func(){
			"RLock":    m.RLock,
			"TryRLock": func() { m.TryRLock() },
			"Yield":    func() { _ = m.Yield(t.Context()) },
		} {
			r.Retain()
			panics.Store(true)
			if p := locktest.PanicText(f); p != "a hook" {
				t.Errorf("%s panics with %q", name, p)
			}
			panics.Store(false)
			s.Do("DEL", locktest.Key)
			time.Sleep(maxCooldown)
		}
		r.Use()
	})
}

// A lease lost while idle is cleaned up without another Lock call, and without a log message.
func TestNothingIsLeftOfALostIdleLease(t *testing.T) {
	const ttl = 9 * time.Second
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		log := new(redistest.Log)
		r := locktest.NewRetainer(t, s, newLocker, ttl, warlock.WithLogger(log.Logger()))
		r.Retain()
		s.Do("DEL", locktest.Key, locktest.Readers)
		time.Sleep(2 * ttl) // the subscriber stays active for another second
		if n := locktest.Subscribers(t, s); n != 0 || log.String() != "" {
			t.Errorf("%d subscribers are active, and the log is %q", n, log)
		}
		r.AssertUnused(t)
	})
}

// An idle lease past WithMaxHold is not reused, because it may be about to expire.
func TestRetainedLeaseBeyondMaxHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 10 * time.Second
		r := locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], ttl, warlock.WithMaxHold(ttl/4))
		r.Retain()
		time.Sleep(ttl / 2)
		if left := time.Until(locktest.MustLock(t, r.Locker).Deadline()); left < ttl/2 {
			t.Errorf("a new holder has %v left of its lease", left)
		}
		locktest.MustUnlock(t, r.Locker)
	})
}
