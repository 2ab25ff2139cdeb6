package contract_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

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
	for name, c := range map[string]struct {
		opts []warlock.Option
		use  func(t *testing.T, r *locktest.Retainer)
	}{
		"its ID was read": {use: func(t *testing.T, r *locktest.Retainer) {
			if id := locktest.MustLock(t, r.Locker).ID(); id != r.Holder() {
				t.Errorf("the ID is %q, but Redis has %q", id, r.Holder())
			}
		}},
		"it was extended": {use: func(t *testing.T, r *locktest.Retainer) {
			if err := locktest.MustLock(t, r.Locker).Extend(t.Context(), 2*locktest.LongTTL); err != nil {
				t.Error(err)
			}
		}},
		"its lease is not renewed": {[]warlock.Option{warlock.WithoutRenewal()},
			func(t *testing.T, r *locktest.Retainer) { locktest.MustLock(t, r.Locker) }},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				for _, name := range []string{"Mutex", "RWMutex reads", "Keyed writes"} {
					r := locktest.NewRetainer(t, s, locktest.Lockers[name], locktest.LongTTL, c.opts...)
					if c.opts == nil {
						r.Retain()
					}
					for range 3 {
						c.use(t, r)
						locktest.MustUnlock(t, r.Locker)
						r.AssertReleased(name)
					}
				}
			})
		})
	}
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
			eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				r := locktest.NewRetainer(t, s, newLocker, ttl, opts...)
				r.Retain()
				time.Sleep(time.Second / 2)
				r.Use() // retention counts from the last use
				free := func() bool { return s.Get(locktest.Key) == "" }
				redistest.After(t, idle, free, "the lock is returned")
				r.AssertUnused(t)
			})
		})
	}
}

// An idle lease is renewed at most once, and released when its second renewal
// is due. A lease in regular use stays retained.
func TestIdleLeaseIsNotRenewed(t *testing.T) {
	for name, newLocker := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const ttl = 9 * time.Second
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
				if s.Get(locktest.Key) != "" {
					t.Error("an idle lease is kept for longer than two thirds of the TTL")
				}
				r.AssertUnused(t)
			})
		})
	}
}

// If Redis loses an idle lease, the process finds out at the next renewal.
func TestIdleLeaseIsLost(t *testing.T) {
	for how, lose := range map[string][]any{
		"FLUSHALL": {"FLUSHALL"}, "DEL": {"DEL", locktest.Key, locktest.Readers},
	} {
		for name, newLocker := range locktest.Lockers {
			t.Run(how+", "+name, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					const ttl = 9 * time.Second
					r := locktest.NewRetainer(t, s, newLocker, ttl)
					r.Retain()
					s.Do(lose...)
					other := locktest.Lockers["Mutex"](s.Client(), ttl)
					token := locktest.MustLock(t, other).Fence()
					time.Sleep(time.Second)
					if n := r.CountRequests(r.Lock); n != 0 {
						t.Fatalf("the relock made %d requests, want none: the loss is not known yet", n)
					}
					ctx := r.Lease().Context()
					locktest.WaitWithin(t, ttl/3+batchDelay-time.Second, ctx.Done(), "a renewal finds the loss")
					if err := context.Cause(ctx); !errors.Is(err, warlock.ErrLeaseLost) {
						t.Errorf("after the renewal the context's cause is %v, want ErrLeaseLost", err)
					}
					r.Unlock()
					locktest.MustUnlock(t, other)
					if next := locktest.MustLock(t, r.Locker).Fence(); next <= token {
						t.Errorf("token %d after %d", next, token)
					}
				})
			})
		}
	}
}

// Local hand-offs of a retained lock are unlimited until another process
// requests it. That process then gets the lock after HandOffTime.
func TestRetainedHandOffsAreUnlimited(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, clock := s.Client(), clockwork.NewFakeClock()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL,
			warlock.WithClock(clock), warlock.WithRetention(time.Hour))
		scripts := redistest.CountScripts(client)
		r := &locktest.Retainer{Locker: locktest.WriteLocker(m), T: t, S: s, Scripts: scripts}
		id := r.Retain()
		c := newWaiterGroup(t, m, 4)
		c.next()
		c.proceed <- func() { clock.Advance(2 * lock.HandOffTime) }
		c.next()
		if s.Get(locktest.Key) != id {
			t.Fatal("the lock went through Redis although no other process wants it")
		}
		other := locktest.Lockers["Mutex"](s.Client(), locktest.LongTTL)
		done := locktest.Go(func() error { return other.LockContext(locktest.Context(t)) })
		redistest.Eventually(t, func() bool { return s.Do("ZCARD", locktest.Queue) == int64(1) },
			"another waits")
		before := scripts.Load()
		publishGrant(s, id, 0, 1) // the response proves that the earlier notification has arrived
		responded := func() bool { return scripts.Load() > before }
		redistest.Eventually(t, responded, "the process is notified")
		c.proceed <- func() { clock.Advance(lock.HandOffTime - 1) }
		c.next()
		if s.Get(locktest.Key) != id {
			t.Error("local hand-offs ended before HandOffTime")
		}
		c.proceed <- func() { clock.Advance(1) }
		if err := locktest.Wait(t, done, "the other process has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.MustUnlock(t, other)
		c.next()
		c.finish(1)
		if err := m.Yield(t.Context()); err != nil {
			t.Error(err)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// eachRWRetainer runs test with the write and read sides of a retaining lock,
// and checks that nothing is left after Yield.
func eachRWRetainer(t *testing.T, test func(t *testing.T, writes, reads *locktest.Retainer)) {
	for _, k := range []string{"RWMutex", "Keyed"} {
		t.Run(k, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				p := locktest.Kinds[k](client, locktest.LongTTL, warlock.WithRetention(time.Hour))
				writes, reads := p.Lock(locktest.ID)
				scripts := redistest.CountScripts(client)
				test(t, &locktest.Retainer{Locker: writes, T: t, S: s, Scripts: scripts},
					&locktest.Retainer{Locker: reads, T: t, S: s, Scripts: scripts})
				if err := writes.Yield(t.Context()); err != nil {
					t.Error(err)
				}
				p.AssertUnused(t)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// A process can read-lock a lock that it retains for writing, and vice versa.
func TestRetainedForTheOtherMode(t *testing.T) {
	eachRWRetainer(t, func(t *testing.T, writes, reads *locktest.Retainer) {
		for _, pair := range [][2]*locktest.Retainer{{writes, reads}, {reads, writes}} {
			now, other := pair[0], pair[1]
			now.Retain()
			if !other.TryLock() {
				t.Fatal("TryLock fails although nobody holds the lock")
			}
			locktest.MustUnlock(t, other.Locker)
			time.Sleep(maxCooldown)
			now.Retain()
			other.Use()
			time.Sleep(maxCooldown)
		}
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
		m := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour),
			warlock.WithLogger(slog.New(slog.DiscardHandler)))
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
	for name, newLocker := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const ttl = 9 * time.Second
				log := new(redistest.Log)
				logger := warlock.WithLogger(slog.New(slog.NewTextHandler(log, nil)))
				r := locktest.NewRetainer(t, s, newLocker, ttl, logger)
				r.Retain()
				s.Do("DEL", locktest.Key, locktest.Readers)
				time.Sleep(2 * ttl) // the subscriber stays active for another second
				if n := locktest.Subscribers(t, s); n != 0 {
					t.Errorf("%d subscribers are active", n)
				}
				if text := log.String(); text != "" {
					t.Errorf("unexpected log output: %s", text)
				}
				r.AssertUnused(t)
			})
		})
	}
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
