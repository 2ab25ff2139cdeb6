package contract_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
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

// A recall may reach the new holder before the reply that grants it the lock.
// The holder must then release the lock on Unlock instead of retaining it.
func TestRecallOvertakesTheGrant(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client, afterReply := s.Client(), make(chan func(), 1)
		client.AddHook(runAfterScript(afterReply))
		m := idleMutex(t, s, client, "key")
		subscribed := idleMutex(t, s, client, "other") // keeps the subscriber active
		defer subscribed.Yield(context.Background())
		if err := m.Yield(t.Context()); err != nil {
			t.Fatal(err)
		}
		waiter, acquired := warlock.NewMutex(s.Client(), "key", time.Minute), make(chan time.Time, 1)
		afterReply <- func() {
			go func() {
				waiter.Lock()
				defer waiter.Unlock()
				acquired <- time.Now()
			}()
			time.Sleep(time.Millisecond)
		}
		locktest.LockOnce(t, m)
		unlocked := time.Now()
		if took := (<-acquired).Sub(unlocked); took != 0 {
			t.Errorf("the waiter got the lock %v after the unlock, want at once", took)
		}
		s.WaitIdle()
	})
}

// runAfterScript returns a hook that calls a pending function from fs, if any,
// after a script's reply arrives and before the caller sees it.
func runAfterScript(fs <-chan func()) redistest.Hook {
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			err := next(ctx, cmd)
			if redistest.IsScript(cmd) && len(fs) > 0 {
				(<-fs)()
			}
			return err
		},
	}
}

func idleMutex(t *testing.T, s *redistest.Server, c *redis.Client, key string) *warlock.Mutex {
	t.Helper()
	m := warlock.NewMutex(c, key, time.Minute, warlock.WithRetention(time.Hour))
	for range 3 {
		m.Lock()
		s.WaitIdle()
		m.Unlock()
		s.WaitIdle()
	}
	if s.Get(key) == "" {
		t.Fatalf("%s is not retained", key)
	}
	return m
}

// Another process queues before this one has the reply to its own request. This
// process must not retain the lock after its unlock.
func TestRecallBeforeGrantReply(t *testing.T) {
	for name, newLocker := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				f := newLocker(client, locktest.LongTTL, warlock.WithRetention(time.Hour))
				stop := newScriptPause(client)
				r := &locktest.Retainer{Locker: f, T: t, S: s, Scripts: redistest.CountScripts(client)}
				r.Retain()
				if err := f.Yield(t.Context()); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second)
				stop.armed.Store(true)
				done := locktest.Go(func() error { return f.LockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the reply with the grant is delayed")
				other := locktest.NewMutex(s, locktest.LongTTL)
				waits := locktest.Go(func() error { return other.LockContext(t.Context()) })
				s.WaitIdle()
				close(stop.resume)
				succeedsAtOnce(t, s, done, "this process has the lock")
				locktest.MustUnlock(t, f)
				succeedsAtOnce(t, s, waits, "the other has the lock after the unlock")
				locktest.Unlock(t, other)
			})
		})
	}
}
