package contract_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// firstRecheck is how long TryLock waits to retry after it recalls a lock.
const firstRecheck = 250 * time.Microsecond

// Another process gets an idle lock at once: the retainer is notified and releases in one request.
func TestPromiseRecallReleasesRetainedLock(t *testing.T) {
	for method, take := range locktest.AcquireMethods {
		t.Run(method, func(t *testing.T) {
			eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				r := locktest.NewRetainer(t, s, newLocker, locktest.LongTTL)
				r.Retain()
				other := locktest.Lockers["Mutex"](s.Client(), locktest.LongTTL)
				n := r.CountRequests(func() {
					taken := locktest.Go(func() error { return take(other) })
					if err := locktest.WaitWithin(t, firstRecheck, taken, "the other locks"); err != nil {
						t.Fatal(err)
					}
				})
				if n != 1 {
					t.Errorf("the process that retained the lock made %d requests, want 1", n)
				}
				if r.TryLock() {
					t.Error("the lock has two holders")
				}
				locktest.MustUnlock(t, other)
				r.AssertUnused(t)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

func TestSubscriberDisconnectReleasesIdleLock(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		var misroute atomic.Bool // a successful resubscription would also recall the lock
		r := locktest.NewRetainer(t, s, func(
			c redis.UniversalClient, ttl time.Duration, opts ...warlock.Option,
		) locktest.Locker {
			return newLocker(misrouting(c, &misroute), ttl, opts...)
		}, locktest.LongTTL)
		r.Retain()
		misroute.Store(true)
		s.BreakSubscriptions()
		r.AssertReleased("the subscriber has disconnected")
		r.AssertUnused(t)
	})
}

// misrouting returns a client that subscribes to the wrong channel once misroute is set.
func misrouting(client redis.UniversalClient, misroute *atomic.Bool) redis.UniversalClient {
	return redistest.Subscribing(client, func(channels []string) []string {
		if misroute.Load() {
			return []string{"elsewhere"}
		}
		return channels
	})
}

// If a recall is lost, the next renewal finds the waiter and releases the lock.
func TestPromiseRetainedLockIsReleasedIfRecallIsLost(t *testing.T) {
	const ttl = 9 * time.Second
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, ttl)
		r.Retain()
		s.Link.DropMessages(true)
		other := warlock.NewMutex(s.Admin, locktest.Key, locktest.LongTTL) // bypasses s.Link
		done := locktest.Go(func() error { return other.LockContext(t.Context()) })
		locktest.WaitQueued(t, s, 1)
		if err := locktest.WaitWithin(t, ttl/3+batchDelay, done, "the other has the lock"); err != nil {
			t.Error(err)
		}
	})
}

// If a process with an idle lease crashes or freezes, the lock expires after the TTL.
func TestRetainerIsKilled(t *testing.T) {
	const ttl = 3 * time.Second
	for name, end := range map[string]func(*redistest.Link){
		"killed": (*redistest.Link).Down, "stopped": (*redistest.Link).Freeze,
	} {
		t.Run(name, func(t *testing.T) {
			eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				r := locktest.NewRetainer(t, s, newLocker, ttl)
				r.Retain()
				fence := locktest.MustLock(t, r.Locker).Fence()
				r.Unlock()
				end(s.Link)
				m := warlock.NewMutex(s.Admin, locktest.Key, locktest.LongTTL) // bypasses s.Link
				done := locktest.Go(func() error { return m.LockContext(t.Context()) })
				if err := locktest.WaitExactly(t, ttl+time.Millisecond, done, "it is locked"); err != nil {
					t.Fatal(err)
				}
				if got := m.Lease().Fence(); got <= fence {
					t.Errorf("token %d after %d", got, fence)
				}
			})
		})
	}
}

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

// The first TryLock learns from the holder that the retained lock is in use.
// Later calls learn it from the server, in one request.
func TestTryLockOfARetainedLockInUse(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, locktest.LongTTL)
		r.Retain()
		locktest.MustLock(t, r.Locker)
		other := locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL)
		try := func() {
			if ok, err := other.TryLockContext(t.Context()); ok || err != nil {
				t.Fatalf("TryLock of a lock in use: %v, %v", ok, err)
			}
		}
		first, second := other.CountRequests(try), other.CountRequests(try)
		if first != 2 || second != 1 {
			t.Errorf("two calls made %d and %d requests, want 2 and 1", first, second)
		}
		locktest.MustUnlock(t, r.Locker)
		r.AssertReleased("it was recalled while in use")
		if !other.TryLock() {
			t.Error("the lock is still busy after Unlock")
		}
		other.Unlock()
		locktest.AssertOnlyFences(t, s)
	})
}

// TryLock retries against a crashed retainer, with delays doubling from 250 µs, for at most 50
// ms or a tenth of the TTL. It does not wait for an ordinary holder, whatever its ID ends with.
func TestTryLockOfADeadRetainer(t *testing.T) {
	const retainer = "b4b7ff0a-9c5b-4e55-8a3f-0d6f3a1c9e77:5r"
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.LockOnce(t, locktest.NewMutex(s, locktest.LongTTL)) // loads the script
		for _, c := range []struct {
			holder    string
			ttl, took time.Duration
			requests  int64
		}{
			{retainer, locktest.LongTTL, 31750 * time.Microsecond, 8},
			{retainer, 200 * time.Millisecond, 15750 * time.Microsecond, 7},
			{"r", locktest.LongTTL, 0, 1},
			{"other", locktest.LongTTL, 0, 1},
			{"0b1c:7r", locktest.LongTTL, 0, 1},
			{"billing-service:12r", locktest.LongTTL, 0, 1},
		} {
			s.Do("SET", locktest.Key, c.holder, "PX", 600_000)
			client, began := s.Client(), time.Now()
			scripts := redistest.CountScripts(client)
			ok, err := warlock.NewMutex(client, locktest.Key, c.ttl).TryLockContext(t.Context())
			if took := time.Since(began); ok || err != nil || took != c.took ||
				scripts.Load() != c.requests {
				t.Errorf("%v: %v, %v after %v and %d requests", c, ok, err, took, scripts.Load())
			}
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

// firstCooldown is how long retention is suspended after a lock's first recall.
const firstCooldown = 10 * time.Millisecond

func TestRecallSuspendsRetention(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL)
		r.Retain()
		locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL).Use()
		s.WaitIdle()
		for _, retains := range []bool{false, true} {
			locktest.MustLock(t, r.Locker)
			if id := r.Holder(); protocol.IsRetainingID(id) != retains {
				t.Errorf("IsRetainingID(%q) is not %v", id, retains)
			}
			locktest.MustUnlock(t, r.Locker)
			time.Sleep(firstCooldown)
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

// Yield releases an idle lock and leaves a held one alone.
func TestYield(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, locktest.LongTTL)
		if n := r.CountRequests(func() {
			if err := r.Yield(t.Context()); err != nil {
				t.Error("Yield with nothing retained:", err)
			}
		}); n != 0 {
			t.Errorf("Yield made %d requests, want none", n)
		}
		r.Retain()
		locktest.MustLock(t, r.Locker)
		if err := r.Yield(t.Context()); err != nil || s.Get(locktest.Key) == "" {
			t.Errorf("Yield of a held lock: %v", err)
		}
		locktest.MustUnlock(t, r.Locker)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := r.Yield(ctx); err != nil {
			t.Error(err)
		}
		r.AssertReleased("the process yields it")
		r.AssertUnused(t)
		r.Retain()
		r.S.Do("DEL", locktest.Key, locktest.Readers)
		if err := r.Yield(t.Context()); err != nil {
			t.Errorf("Yield after the idle lease was lost: %v, want nil", err)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// Yield on a Keyed releases only the idle IDs. Len counts the IDs in use.
func TestYieldOfManyIDs(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithRetention(time.Hour))
		ids := numberedIDs(20)
		for range 2 {
			if err := k.DoAll(t.Context(), ids, func(context.Context) error { return nil }); err != nil {
				t.Fatal(err)
			}
			s.WaitIdle()
		}
		retained := 0
		for _, id := range ids {
			if s.Get(locktest.Prefix+id) != "" {
				retained++
			}
		}
		if retained <= len(ids)/2 { // an ID loses its history if its random hash collides
			t.Fatalf("only %d IDs are retained", retained)
		}
		k.Lock(ids[7])
		if err := k.Yield(t.Context()); err != nil {
			t.Error(err)
		}
		if k.Len() != 1 {
			t.Errorf("%d IDs are in use, want 1", k.Len())
		}
		for i, id := range ids {
			if held := s.Get(locktest.Prefix+id) != ""; held != (i == 7) {
				t.Errorf("ID %s is locked: %v", id, held)
			}
		}
		k.Unlock(ids[7])
		if err := k.Yield(t.Context()); err != nil {
			t.Error(err)
		}
		locktest.AssertUnused(t, k)
	})
}

func TestRecallsAreHarmless(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, locktest.LongTTL)
		id := r.Retain()
		for range 2 {
			publishGrant(s, id, 0, 0)
			publishGrant(s, id, 0, 1)
			r.AssertReleased("it was recalled")
		}
		time.Sleep(firstCooldown)
		if r.Retain() == id {
			t.Error("an ID was reused")
		}
	})
}

// publishGrant publishes a notification for id, as the scripts do.
func publishGrant(s *redistest.Server, id string, round, token int) {
	subscriber := id[:len("b4b7ff0a-9c5b-4e55-8a3f-0d6f3a1c9e77")]
	s.Do("PUBLISH", "warlock:mailbox:"+subscriber,
		fmt.Sprintf("%s %d %d %s", id, round, token, locktest.Key))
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

const maxCooldown = 10 * time.Second

// Local readers and writers of a retained lock exclude each other without extra delay.
func TestRetainedLockWithReadersAndWriters(t *testing.T) {
	const writer = 1000
	eachRWRetainer(t, func(t *testing.T, writes, reads *locktest.Retainer) {
		var inside atomic.Int64
		use := func(r *locktest.Retainer, weight int64) {
			for range 5 {
				r.Lock()
				if n := inside.Add(weight); n > writer {
					t.Errorf("%d writers and %d readers hold the lock", n/writer, n%writer)
				}
				time.Sleep(time.Millisecond)
				inside.Add(-weight)
				r.Unlock()
			}
		}
		for _, first := range []*locktest.Retainer{writes, reads} {
			first.Retain()
			var all sync.WaitGroup
			for range 2 {
				all.Go(func() { use(reads, 1) })
				all.Go(func() { use(writes, writer) })
			}
			done := locktest.Go(func() error { all.Wait(); return nil })
			locktest.WaitWithin(t, 4*5*time.Millisecond, done, "all have had the lock")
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

// A reader that has reported its lock as in use does not retain it afterwards,
// because other processes would go on trusting that report.
func TestLockReportedInUseIsNotRetained(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		r := locktest.NewRetainer(t, s, locktest.Lockers["RWMutex reads"], locktest.LongTTL)
		r.Retain()
		r.Lock()
		if locktest.NewMutex(s, locktest.LongTTL).TryLock() {
			t.Fatal("the lock has two holders")
		}
		r.Use() // checks Redis for waiters
		r.Unlock()
		r.AssertReleased("another process has recalled it")
	})
}

// Two concurrent TryRLock calls both succeed on a lock that another process retains.
func TestConcurrentTryRLockOfRetainedLock(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL).Retain()
		other := warlock.NewRWMutex(s.Client(), locktest.Key, locktest.LongTTL)
		var tries []<-chan error
		for range 2 {
			tries = append(tries, locktest.Go(func() error {
				return locktest.AcquireMethods["TryLockContext"](locktest.ReadLocker(other))
			}))
		}
		for _, try := range tries {
			if err := locktest.WaitWithin(t, firstRecheck, try, "the attempt returns"); err != nil {
				t.Error(err)
			}
			other.RUnlock()
		}
	})
}

func TestYieldWaitsForReleaseInFlight(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour))
		r := &locktest.Retainer{Locker: locktest.WriteLocker(m), T: t, S: s,
			Scripts: redistest.CountScripts(client)}
		id := r.Retain()
		reached, open := make(chan struct{}), make(chan struct{})
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) {
			close(reached)
			<-open
		}))
		publishGrant(s, id, 0, 0)
		locktest.Wait(t, reached, "the release is in flight")
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := m.Yield(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("Yield with a canceled context: %v", err)
		}
		done := locktest.Go(func() error { return m.Yield(t.Context()) })
		close(open)
		if err := locktest.Wait(t, done, "Yield returns"); err != nil || s.Get(locktest.Key) != "" {
			t.Errorf("Yield: %v; the key has %q", err, s.Get(locktest.Key))
		}
	})
}

// A process may be handed the lock by its own release before that release's
// reply arrives. Yield waits for both releases.
func TestYieldDuringTwoReleases(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		rw := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour))
		locktest.RLock(t, rw)
		locktest.RUnlock(t, rw) // loads the script
		s.WaitIdle()
		rw.RLock()
		writes := locktest.Go(func() error { rw.Lock(); return nil })
		s.WaitIdle()
		first, second := newScriptPause(client), newScriptPause(client)
		first.armed.Store(true)
		go rw.RUnlock()
		locktest.Wait(t, first.reached, "the readers' release has run")
		locktest.Wait(t, writes, "the writer has the lock")
		second.armed.Store(true)
		go rw.Unlock()
		locktest.Wait(t, second.reached, "the writer's release has run")
		yields := locktest.Go(func() error { return rw.Yield(t.Context()) })
		s.WaitIdle()
		close(first.resume)
		s.WaitIdle()
		if len(yields) > 0 {
			t.Error("Yield returned before the second release's reply")
		}
		close(second.resume)
		if err := locktest.Wait(t, yields, "Yield returns"); err != nil {
			t.Error(err)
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

// A process that is granted the lock while others are already queued is not notified
// of them, so its local hand-offs must end as they would without retention.
func TestRetainerYieldsToEarlierWaiters(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, clock := s.Client(), clockwork.NewFakeClock()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL,
			warlock.WithClock(clock), warlock.WithRetention(time.Hour))
		r := &locktest.Retainer{Locker: locktest.WriteLocker(m), T: t, S: s,
			Scripts: redistest.CountScripts(client)}
		r.Retain()
		if err := m.Yield(t.Context()); err != nil {
			t.Fatal(err)
		}
		before, after := locktest.NewMutex(s, locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, before)
		mine := locktest.Go(func() error { return m.LockContext(locktest.Context(t)) })
		redistest.Eventually(t, func() bool { return s.Do("ZCARD", locktest.Queue) == int64(1) },
			"it waits")
		theirs := locktest.Go(func() error { return after.LockContext(locktest.Context(t)) })
		redistest.Eventually(t, func() bool { return s.Do("ZCARD", locktest.Queue) == int64(2) },
			"another waits")
		locktest.Unlock(t, before)
		if err := locktest.Wait(t, mine, "it has the lock"); err != nil {
			t.Fatal(err)
		}
		id := s.Get(locktest.Key)
		next := locktest.Go(func() error { return m.LockContext(locktest.Context(t)) })
		redistest.Eventually(t, func() bool { return locktest.LocalWaiters(m) == 1 }, "a goroutine waits")
		clock.Advance(time.Second)
		scripts := r.Scripts.Load()
		publishGrant(s, id, 0, 1) // a late recall
		redistest.Eventually(t, func() bool { return r.Scripts.Load() > scripts }, "it is notified")
		locktest.Unlock(t, m)
		if err := locktest.Wait(t, theirs, "the other process has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, after)
		if err := locktest.Wait(t, next, "the goroutine has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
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
