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

// firstRecheck is how long TryLock pauses after it has recalled a lock.
const firstRecheck = 250 * time.Microsecond

// A lock that no goroutine uses is another process's at once: its holder is told,
// and releases it by one request.
func TestPromiseARetainedLockIsGivenBack(t *testing.T) {
	for way, take := range locktest.AcquireMethods {
		t.Run(way, func(t *testing.T) {
			eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
				r := locktest.NewRetainer(t, s, newFace, locktest.LongTTL)
				r.Retain()
				other := locktest.Lockers["Mutex"](s.Client(), locktest.LongTTL)
				n := r.CountRequests(func() {
					taken := locktest.Go(func() error { return take(other) })
					if err := locktest.WaitBy(t, firstRecheck, taken, "the other has it"); err != nil {
						t.Fatal(err)
					}
				})
				if n != 1 {
					t.Errorf("the process that retained the lock made %d requests, want 1", n)
				}
				if r.TryLock() {
					t.Error("two hold the lock")
				}
				locktest.MustUnlock(t, other)
				r.AssertUnused(t)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// A process that can hear no recall any more gives its idle lock back at once.
func TestBrokenMailboxGivesARetainedLockBack(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
		var deaf atomic.Bool // a mailbox that opens again would recall the lock too
		r := locktest.NewRetainer(t, s, func(
			c redis.UniversalClient, ttl time.Duration, opts ...warlock.Option,
		) locktest.Locker {
			return newFace(turnsDeaf{c, &deaf}, ttl, opts...)
		}, locktest.LongTTL)
		r.Retain()
		deaf.Store(true)
		s.BreakSubscriptions()
		r.AssertReleased("the mailbox is broken")
		r.AssertUnused(t)
	})
}

// turnsDeaf is a client whose new subscriptions hear nothing once deaf is set.
type turnsDeaf struct {
	redis.UniversalClient
	deaf *atomic.Bool
}

func (c turnsDeaf) Subscribe(ctx context.Context, channels ...string) *redis.PubSub {
	if c.deaf.Load() {
		channels = []string{"elsewhere"}
	}
	return c.UniversalClient.Subscribe(ctx, channels...)
}

// A recall is lost. The lock is returned at its next renewal, which finds the waiter.
func TestPromiseARetainedLockIsGivenBackThoughNobodyIsTold(t *testing.T) {
	const ttl = 9 * time.Second
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newFace, ttl)
		r.Retain()
		s.Link.DropMessages(true)
		other := warlock.NewMutex(s.Admin, locktest.Key, locktest.LongTTL) // not on that line
		done := locktest.Go(func() error { return other.LockContext(t.Context()) })
		locktest.WaitQueued(t, s, 1)
		if err := locktest.WaitBy(t, ttl/3+batchDelay, done, "the other has the lock"); err != nil {
			t.Error(err)
		}
	})
}

// A process whose lease is idle dies or stops. The lock is free after the ttl.
func TestRetainerIsKilled(t *testing.T) {
	const ttl = 3 * time.Second
	for name, end := range map[string]func(*redistest.Link){
		"killed": (*redistest.Link).Down, "stopped": (*redistest.Link).Freeze,
	} {
		t.Run(name, func(t *testing.T) {
			eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
				r := locktest.NewRetainer(t, s, newFace, ttl)
				r.Retain()
				fence := locktest.MustLock(t, r.Locker).Fence()
				r.Unlock()
				end(s.Link)
				m := warlock.NewMutex(s.Admin, locktest.Key, locktest.LongTTL) // not on that line
				done := locktest.Go(func() error { return m.LockContext(t.Context()) })
				if err := locktest.WaitExactly(t, ttl+time.Millisecond, done, "it has the lock"); err != nil {
					t.Fatal(err)
				}
				if got := m.Lease().Fence(); got <= fence {
					t.Errorf("token %d after %d", got, fence)
				}
			})
		})
	}
}

// A relock makes no request. It has its own token and its own context.
func TestPromiseTokensRiseOverRelocks(t *testing.T) {
	eachWriter(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newFace, locktest.LongTTL)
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
			t.Errorf("an ended lease has the ID %q; the idle one had %q, and has %q", got, id, r.Holder())
		}
		if next := locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL)); next.Fence() <= last.Fence() {
			t.Errorf("another process got token %d after %d", next.Fence(), last.Fence())
		}
	})
}

// Relocks use at most one token per microsecond, apart from a few that are worth less than
// a round trip. So the next holder has a higher token even if the server loses the fence.
func TestPromiseTokensRiseOverRelocksThatTheServerForgot(t *testing.T) {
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

// A request that does not queue learns that the lock is in use. After that, others
// learn it from the server.
func TestTryLockOfARetainedLockInUse(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newFace, locktest.LongTTL)
		r.Retain()
		locktest.MustLock(t, r.Locker)
		other := locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL)
		try := func() {
			if ok, err := other.TryLockContext(t.Context()); ok || err != nil {
				t.Fatalf("TryLock of a lock in use: %v, %v", ok, err)
			}
		}
		if first, second := other.CountRequests(try), other.CountRequests(try); first != 2 || second != 1 {
			t.Errorf("two calls made %d and %d requests, want 2 and 1", first, second)
		}
		locktest.MustUnlock(t, r.Locker)
		r.AssertReleased("it was asked for while it was in use")
		if !other.TryLock() {
			t.Error("the lock is taken after its unlock")
		}
		other.Unlock()
		locktest.AssertOnlyFences(t, s)
	})
}

// TryLock waits for a dead retainer, with pauses that double from 250 µs, for at most 50 ms
// or a tenth of the ttl. It does not wait for a plain holder, whatever its ID ends with.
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

// Nothing is retained whose holder made the lease its own, or whose leases are
// limited. Nor is the first use of an id.
func TestWhatIsNotRetained(t *testing.T) {
	for name, c := range map[string]struct {
		opts []warlock.Option
		use  func(t *testing.T, r *locktest.Retainer)
	}{
		"its ID was asked for": {use: func(t *testing.T, r *locktest.Retainer) {
			if id := locktest.MustLock(t, r.Locker).ID(); id != r.Holder() {
				t.Errorf("the ID is %q, and %q in Redis", id, r.Holder())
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
				for _, face := range []string{"Mutex", "RWMutex reads", "Keyed writes"} {
					r := locktest.NewRetainer(t, s, locktest.Lockers[face], locktest.LongTTL, c.opts...)
					if c.opts == nil {
						r.Retain()
					}
					for range 3 {
						c.use(t, r)
						locktest.MustUnlock(t, r.Locker)
						r.AssertReleased(face)
					}
				}
			})
		})
	}
}

// firstCoolDown is how long a process does not retain a lock after its first recall.
const firstCoolDown = 10 * time.Millisecond

// A process does not retain a lock right after others have asked for it.
func TestARecalledLockCoolsDown(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL)
		r.Retain()
		locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL).Use()
		s.WaitIdle()
		for _, retains := range []bool{false, true} {
			locktest.MustLock(t, r.Locker)
			if id := r.Holder(); protocol.IsRetainingID(id) != retains {
				t.Errorf("the ID is %q; may it retain the lock: want %v", id, retains)
			}
			locktest.MustUnlock(t, r.Locker)
			time.Sleep(firstCoolDown)
		}
	})
}

// An ID that is used once costs two requests, and is free when Unlock returns. So a program
// that exits then leaves nothing behind.
func TestIDsUsedOnceAreNotRetained(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL, warlock.WithRetention(time.Hour))
		k.Lock("first") // loads the scripts, and opens the mailbox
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

// Yield gives back what is idle, and leaves alone what is held.
func TestYield(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newFace, locktest.LongTTL)
		if n := r.CountRequests(func() {
			if err := r.Yield(t.Context()); err != nil {
				t.Error("nothing is retained:", err)
			}
		}); n != 0 {
			t.Errorf("it made %d requests", n)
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
			t.Errorf("the idle lease was lost, which concerns nobody: %v", err)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// Leases are idle beside leases in use. Len counts the ids in use.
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
		if s.Get(locktest.Prefix+ids[0]) == "" {
			t.Fatal("the IDs are not retained")
		}
		k.Lock(ids[7])
		if err := k.Yield(t.Context()); err != nil {
			t.Error(err)
		}
		if k.Len() != 1 {
			t.Errorf("%d ids are in use, want 1", k.Len())
		}
		for i, id := range ids {
			if held := s.Get(locktest.Prefix+id) != ""; held != (i == 7) {
				t.Errorf("id %s is locked: %v", id, held)
			}
		}
		k.Unlock(ids[7])
		if err := k.Yield(t.Context()); err != nil {
			t.Error(err)
		}
		locktest.AssertUnused(t, k)
	})
}

// A recall may come twice, and after the release.
func TestRecallsAreHarmless(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newFace, locktest.LongTTL)
		id := r.Retain()
		for range 2 {
			tell(s, id, 0, 0)
			tell(s, id, 0, 1)
			r.AssertReleased("it was recalled")
		}
		time.Sleep(firstCoolDown)
		if r.Retain() == id {
			t.Error("an ID is used again")
		}
	})
}

// tell publishes a message to an ID, as scripts do.
func tell(s *redistest.Server, id string, round, token int) {
	mailbox := id[:len("b4b7ff0a-9c5b-4e55-8a3f-0d6f3a1c9e77")]
	s.Do("PUBLISH", "warlock:mailbox:"+mailbox, fmt.Sprintf("%s %d %d %s", id, round, token, locktest.Key))
}

// A plain client cannot recall a lock. It finds it busy for the retention time, or for two
// thirds of the ttl if the lease has no more renewals, and no longer.
func TestRetentionEnds(t *testing.T) {
	const ttl = 30 * time.Second
	for idle, opts := range map[time.Duration][]warlock.Option{
		3 * time.Second: {warlock.WithRetention(3 * time.Second)},
		2 * ttl / 3:     {warlock.WithMaxHold(time.Second)},
	} {
		t.Run(idle.String(), func(t *testing.T) {
			eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
				r := locktest.NewRetainer(t, s, newFace, ttl, opts...)
				r.Retain()
				time.Sleep(time.Second / 2)
				r.Use() // the time counts from the last use
				free := func() bool { return s.Get(locktest.Key) == "" }
				redistest.After(t, idle, free, "the lock is returned")
				r.AssertUnused(t)
			})
		})
	}
}

// An idle lease is not kept alive: it goes back when its renewal is due for the
// second time, and is renewed once at most. A lease that is used is kept.
func TestIdleLeaseIsNotRenewed(t *testing.T) {
	for name, newFace := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const ttl = 9 * time.Second
				r := locktest.NewRetainer(t, s, newFace, ttl)
				r.Use()
				time.Sleep(time.Second)
				for range 20 { // as long as it is used
					r.Use()
					time.Sleep(time.Second)
					if s.Get(locktest.Key) == "" {
						t.Fatal("a lease that is used goes back")
					}
				}
				if n := r.CountRequests(func() { time.Sleep(2*ttl/3 + time.Millisecond) }); n > 2 {
					t.Errorf("%d requests, want a renewal and a release at most", n)
				}
				if s.Get(locktest.Key) != "" {
					t.Error("an idle lease is kept for longer than two thirds of the ttl")
				}
				r.AssertUnused(t)
			})
		})
	}
}

// A loss of the lease in Redis while it is idle is found when its renewal is due.
func TestIdleLeaseIsLost(t *testing.T) {
	for how, lose := range map[string][]any{
		"FLUSHALL": {"FLUSHALL"}, "DEL": {"DEL", locktest.Key, locktest.Readers},
	} {
		for name, newFace := range locktest.Lockers {
			t.Run(how+", "+name, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					const ttl = 9 * time.Second
					r := locktest.NewRetainer(t, s, newFace, ttl)
					r.Retain()
					s.Do(lose...)
					other := locktest.Lockers["Mutex"](s.Client(), ttl)
					token := locktest.MustLock(t, other).Fence()
					time.Sleep(time.Second)
					if n := r.CountRequests(r.Lock); n != 0 {
						t.Fatalf("the relock made %d requests, want none: the lock is lost unnoticed", n)
					}
					ctx := r.Lease().Context()
					locktest.WaitBy(t, ttl/3+batchDelay-time.Second, ctx.Done(), "a renewal finds the loss")
					if err := context.Cause(ctx); !errors.Is(err, warlock.ErrLeaseLost) {
						t.Errorf("at its tick the context says %v, want ErrLeaseLost", err)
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

// While no other process asks, goroutines of a process hand a retained lock on
// without end. When another asks, it gets its turn.
func TestLocalHandOffsHaveNoEnd(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, clock := s.Client(), clockwork.NewFakeClock()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL,
			warlock.WithClock(clock), warlock.WithRetention(time.Hour))
		scripts := redistest.CountScripts(client)
		r := &locktest.Retainer{Locker: locktest.WriteLocker(m), T: t, S: s, Scripts: scripts}
		id := r.Retain()
		c := newCrew(t, m, 4)
		c.next()
		c.goOn <- func() { clock.Advance(2 * lock.HandOffTime) }
		c.next()
		if s.Get(locktest.Key) != id {
			t.Fatal("the lock went through Redis, and nobody else wants it")
		}
		other := locktest.Lockers["Mutex"](s.Client(), locktest.LongTTL)
		done := locktest.Go(func() error { return other.LockContext(locktest.Context(t)) })
		redistest.Eventually(t, func() bool { return s.Do("ZCARD", locktest.Queue) == int64(1) }, "another waits")
		scriptsOf := scripts.Load()
		tell(s, id, 0, 1) // the answer says that the message before has arrived
		answered := func() bool { return scripts.Load() > scriptsOf }
		redistest.Eventually(t, answered, "the process has heard")
		c.goOn <- func() { clock.Advance(lock.HandOffTime - 1) }
		c.next()
		if s.Get(locktest.Key) != id {
			t.Error("the turn ends before its time")
		}
		c.goOn <- func() { clock.Advance(1) }
		if err := locktest.Wait(t, done, "the other has its turn"); err != nil {
			t.Fatal(err)
		}
		locktest.MustUnlock(t, other)
		c.next()
		c.rest(1)
		if err := m.Yield(t.Context()); err != nil {
			t.Error(err)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// eachRWRetainer runs test with both sides of a lock that a process retains. The
// test fails if anything is left after a Yield.
func eachRWRetainer(t *testing.T, test func(t *testing.T, writes, reads *locktest.Retainer)) {
	for _, k := range []string{"RWMutex", "Keyed"} {
		t.Run(k, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				p := locktest.Kinds[k](client, locktest.LongTTL, warlock.WithRetention(time.Hour))
				writes, reads := p.Lock(locktest.ID)
				scripts := redistest.CountScripts(client)
				test(t, &locktest.Retainer{Locker: writes, T: t, S: s, Scripts: scripts}, &locktest.Retainer{Locker: reads, T: t, S: s, Scripts: scripts})
				if err := writes.Yield(t.Context()); err != nil {
					t.Error(err)
				}
				p.AssertUnused(t)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// A process reads a lock that it retains for writing, and the other way round.
func TestRetainedForTheOtherMode(t *testing.T) {
	eachRWRetainer(t, func(t *testing.T, writes, reads *locktest.Retainer) {
		for _, pair := range [][2]*locktest.Retainer{{writes, reads}, {reads, writes}} {
			now, other := pair[0], pair[1]
			now.Retain()
			if !other.TryLock() {
				t.Fatal("TryLock fails although nobody holds the lock")
			}
			locktest.MustUnlock(t, other.Locker)
			time.Sleep(longestCoolDown)
			now.Retain()
			other.Use()
			time.Sleep(longestCoolDown)
		}
	})
}

const longestCoolDown = 10 * time.Second

// Readers and writers of a process that retains the lock exclude each other, and lose no time.
func TestModesOfARetainedLockAtOnce(t *testing.T) {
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
			locktest.WaitBy(t, 4*5*time.Millisecond, done, "all have had the lock")
			time.Sleep(longestCoolDown)
		}
	})
}

// A wait is cancelled just when it is granted the lock. Yield finds the lease that nobody took.
func TestWaitForARetainedLockEndsAtItsGrant(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var waiting func()
		r := locktest.NewRetainer(t, s, locktest.Lockers["Keyed writes"], locktest.LongTTL,
			warlock.WithObserver(observe(func(e warlock.Event) {
				if e.Kind == warlock.EventWaiting {
					waiting()
				}
			})))
		for range 20 { // the waiter's select finds both its grant and the cancellation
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

// A holder that reads answers that the lock is in use. The lock is not retained
// after that: others would go on to believe the answer.
func TestLockIsNotRetainedAfterAnAnswer(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		r := locktest.NewRetainer(t, s, locktest.Lockers["RWMutex reads"], locktest.LongTTL)
		r.Retain()
		r.Lock()
		if locktest.NewMutex(s, locktest.LongTTL).TryLock() {
			t.Fatal("two hold the lock")
		}
		r.Use() // asks Redis whether others wait
		r.Unlock()
		r.AssertReleased("another has asked for it")
	})
}

// Two goroutines try to read a lock that another process retains. Both read.
func TestTwoTriesOfARetainedLock(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL).Retain()
		other := warlock.NewRWMutex(s.Client(), locktest.Key, locktest.LongTTL)
		var tries []<-chan error
		for range 2 {
			tries = append(tries, locktest.Go(func() error { return locktest.AcquireMethods["TryLockContext"](locktest.ReadLocker(other)) }))
		}
		for _, try := range tries {
			if err := locktest.WaitBy(t, firstRecheck, try, "the try ends"); err != nil {
				t.Error(err)
			}
			other.RUnlock()
		}
	})
}

// Yield waits for a release that is under way.
func TestYieldDuringARelease(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour))
		r := &locktest.Retainer{Locker: locktest.WriteLocker(m), T: t, S: s, Scripts: redistest.CountScripts(client)}
		id := r.Retain()
		reached, open := make(chan struct{}), make(chan struct{})
		client.AddHook(redistest.Before(func(redis.Cmder) {
			close(reached)
			<-open
		}))
		tell(s, id, 0, 0)
		locktest.Wait(t, reached, "the release is under way")
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := m.Yield(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("Yield with a cancelled context: %v", err)
		}
		done := locktest.Go(func() error { return m.Yield(t.Context()) })
		close(open)
		if err := locktest.Wait(t, done, "Yield returns"); err != nil || s.Get(locktest.Key) != "" {
			t.Errorf("Yield: %v; the key has %q", err, s.Get(locktest.Key))
		}
	})
}

// A process may get the lock from its own release before that is answered. Yield
// waits for both releases.
func TestYieldDuringTwoReleases(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		rw := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour))
		locktest.RLock(t, rw)
		locktest.RUnlock(t, rw) // the server learns the script
		s.WaitIdle()
		rw.RLock()
		writes := locktest.Go(func() error { rw.Lock(); return nil })
		s.WaitIdle()
		first, second := newStop(client), newStop(client)
		first.armed.Store(true)
		go rw.RUnlock()
		locktest.Wait(t, first.reached, "the readers' release is carried out")
		locktest.Wait(t, writes, "the writer has the lock")
		second.armed.Store(true)
		go rw.Unlock()
		locktest.Wait(t, second.reached, "the writer's release is carried out")
		yields := locktest.Go(func() error { return rw.Yield(t.Context()) })
		s.WaitIdle()
		close(first.goOn)
		s.WaitIdle()
		if len(yields) > 0 {
			t.Error("Yield returns before the second release is answered")
		}
		close(second.goOn)
		if err := locktest.Wait(t, yields, "Yield returns"); err != nil {
			t.Error(err)
		}
	})
}

// A hook of the client panics in the release of a lease that was idle. The panic
// reaches a caller, and the lock can be used afterwards.
func TestHookPanicsWhenARetainedLockGoesBack(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		var panics atomic.Bool
		client.AddHook(redistest.Before(func(redis.Cmder) {
			if panics.Load() {
				panic("a hook")
			}
		}))
		m := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour),
			warlock.WithLogger(slog.New(slog.DiscardHandler)))
		r := &locktest.Retainer{Locker: locktest.WriteLocker(m), T: t, S: s, Scripts: redistest.CountScripts(client)}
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
			time.Sleep(longestCoolDown)
		}
		r.Use()
	})
}

// A process that was granted a retained lock while others waited does not hear of
// them. Its turn ends as if it retained nothing.
func TestTurnOfARetainerBeforeOthers(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, clock := s.Client(), clockwork.NewFakeClock()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL,
			warlock.WithClock(clock), warlock.WithRetention(time.Hour))
		r := &locktest.Retainer{Locker: locktest.WriteLocker(m), T: t, S: s, Scripts: redistest.CountScripts(client)}
		r.Retain()
		if err := m.Yield(t.Context()); err != nil {
			t.Fatal(err)
		}
		before, after := locktest.NewMutex(s, locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, before)
		mine := locktest.Go(func() error { return m.LockContext(locktest.Context(t)) })
		redistest.Eventually(t, func() bool { return s.Do("ZCARD", locktest.Queue) == int64(1) }, "it waits")
		theirs := locktest.Go(func() error { return after.LockContext(locktest.Context(t)) })
		redistest.Eventually(t, func() bool { return s.Do("ZCARD", locktest.Queue) == int64(2) }, "another waits")
		locktest.Unlock(t, before)
		if err := locktest.Wait(t, mine, "it has the lock"); err != nil {
			t.Fatal(err)
		}
		id := s.Get(locktest.Key)
		next := locktest.Go(func() error { return m.LockContext(locktest.Context(t)) })
		redistest.Eventually(t, func() bool { return locktest.LocalWaiters(m) == 1 }, "a goroutine waits")
		clock.Advance(time.Second)
		answered := r.Scripts.Load()
		tell(s, id, 0, 1) // another asks late
		redistest.Eventually(t, func() bool { return r.Scripts.Load() > answered }, "it hears that")
		locktest.Unlock(t, m)
		if err := locktest.Wait(t, theirs, "the other has its turn"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, after)
		if err := locktest.Wait(t, next, "the goroutine has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
	})
}

// Nothing is left of a lease that is lost while it is idle, though nobody locks
// again. It is nobody's loss, so the log does not tell of it.
func TestNothingIsLeftOfALostIdleLease(t *testing.T) {
	for name, newFace := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const ttl = 9 * time.Second
				log := new(redistest.Log)
				logger := warlock.WithLogger(slog.New(slog.NewTextHandler(log, nil)))
				r := locktest.NewRetainer(t, s, newFace, ttl, logger)
				r.Retain()
				s.Do("DEL", locktest.Key, locktest.Readers)
				time.Sleep(2 * ttl) // and a mailbox stays open for a second
				if n := locktest.Subscribers(t, s); n != 0 {
					t.Errorf("%d mailboxes are open", n)
				}
				if text := log.String(); text != "" {
					t.Errorf("the log says %s", text)
				}
				r.AssertUnused(t)
			})
		})
	}
}

// An idle lease whose renewals have ended is not handed out: little may be left of it.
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
