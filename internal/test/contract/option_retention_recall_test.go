package contract_test

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Another process gets an idle lock at once: the retainer is notified and releases in one request.
func TestPromiseRecallReleasesRetainedLock(t *testing.T) {
	for method, take := range locktest.AcquireMethods {
		t.Run(method, func(t *testing.T) {
			writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				r := locktest.NewRetainer(t, s, newLocker, locktest.LongTTL)
				r.Retain()
				other := locktest.Lockers["Mutex"](s.Client(), locktest.LongTTL)
				n := r.CountRequests(func() {
					succeedsBy(t, time.Millisecond, locktest.Go(func() error { return take(other) }))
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

// A process that cannot receive recalls keeps no idle lock.
func TestSubscriberDisconnectReleasesIdleLock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := locktest.NewRetainer(t, s, locktest.Lockers["Keyed writes"], locktest.LongTTL)
		r.Retain()
		s.Link.DropMessages(true) // a successful resubscription would also recall the lock
		s.BreakSubscriptions()
		r.AssertReleased("the subscriber has disconnected")
		r.AssertUnused(t)
	})
}

// If a recall is lost, the next renewal finds the waiter and releases the lock.
func TestPromiseRetainedLockIsReleasedIfRecallIsLost(t *testing.T) {
	const ttl = 9 * time.Second
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, ttl)
		r.Retain()
		s.Link.DropMessages(true)
		other := warlock.NewMutex(s.Admin, locktest.Key, locktest.LongTTL) // bypasses s.Link
		locktest.Begin(t, other.LockContext).SucceedsAfter(0, ttl/3+batchDelay)
	})
}

// A try learns from the holder that the retained lock is in use. The holder does not retain it
// afterwards, because other processes would go on trusting that report.
func TestTryLockOfARetainedLockInUse(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, locktest.LongTTL)
		r.Retain()
		r.Lock()
		other, began := locktest.Lockers["Mutex"](s.Client(), locktest.LongTTL), time.Now()
		wantTry(t, other, false)
		if took := time.Since(began); took > time.Millisecond {
			t.Errorf("two tries took %v", took)
		}
		if r.IsReader() {
			r.Use() // checks Redis for waiters
		}
		locktest.MustUnlock(t, r.Locker)
		r.AssertReleased("it was recalled while in use")
		wantTry(t, other, true)
	})
}

// A try waits briefly for a retainer that has crashed, and not at all for an ordinary holder,
// whatever its ID ends with. The lock expires after the TTL.
func TestTryLockOfADeadRetainer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := warlock.NewMutex(s.Admin, locktest.Key, locktest.LongTTL) // bypasses s.Link
		refused := func(limit time.Duration) {
			t.Helper()
			succeedsBy(t, limit, goCall(t.Context(), tryLockErr(m.TryLockContext)))
			if m.Lease() != nil {
				t.Fatal("the lock has two holders")
			}
		}
		for _, holder := range []string{"r", "0b1c:7r", "billing-service:12r"} {
			s.Do("SET", locktest.Key, holder)
			refused(0)
		}
		s.Do("DEL", locktest.Key)

		r := locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], crashTTL)
		r.Retain()
		token := locktest.MustLock(t, r.Locker).Fence()
		r.Unlock()
		s.Link.Freeze()
		expiry := time.Now().Add(crashTTL)
		refused(50 * time.Millisecond)
		left := time.Until(expiry)
		locktest.Begin(t, m.LockContext).SucceedsAfter(left, left+2*time.Millisecond)
		wantHigherToken(t, m.Lease(), token)
	})
}

func TestRecallSuspendsRetention(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL)
		id := r.Retain()
		locktest.LockOnce(t, locktest.NewMutex(s, locktest.LongTTL))
		for range 3 {
			r.Use()
			r.AssertReleased("it was just recalled")
		}
		publishGrant(s, id, 0, 1) // a late copy of the recall
		time.Sleep(maxCooldown)
		if r.Retain() == id {
			t.Error("an ID was reused")
		}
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
			succeedsBy(t, time.Millisecond, try)
			other.RUnlock()
		}
	})
}

// A process that is granted the lock while others are already queued is not notified
// of them, so its local hand-offs must end as they would without retention.
func TestRetainerYieldsToEarlierWaiters(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		r := locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL)
		r.Retain()
		mustMatch(t, r.Yield(t.Context()), nil)
		before := locktest.NewMutex(s, locktest.LongTTL)
		before.Lock()
		takeTurnsAt(t, r.Locker)
		after := locktest.Begin(t, locktest.NewMutex(s, locktest.LongTTL).LockContext)
		before.Unlock()
		time.Sleep(lock.HandOffTime / 2)
		publishGrant(s, r.Holder(), 0, 1) // a late recall does not restart the time
		after.SucceedsAfter(0, lock.HandOffTime/2+2*time.Millisecond)
	})
}

// A recall reaches a process before the reply that grants it the lock. The process
// must not retain the lock after its unlock.
func TestRecallBeforeGrantReply(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		keepSubscribed(t, s, client)
		f := newLocker(client, locktest.LongTTL, warlock.WithRetention(time.Hour))
		stop := newScriptPause(client)
		r := &locktest.Retainer{Locker: f, T: t, S: s, Scripts: redistest.CountScripts(client)}
		r.Retain()
		mustMatch(t, f.Yield(t.Context()), nil)
		stop.armed.Store(true)
		mine := locktest.Begin(t, f.LockContext)
		locktest.Wait(t, stop.reached, "the reply with the grant is delayed")
		theirs := locktest.Begin(t, locktest.NewMutex(s, locktest.LongTTL).LockContext)
		close(stop.resume)
		mine.Succeeds()
		locktest.MustUnlock(t, f)
		theirs.Succeeds()
	})
}
