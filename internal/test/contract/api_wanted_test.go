package contract_test

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	wantedTTL = 3 * time.Second

	// byRenewal is the longest time until a holder's next renewal.
	byRenewal = wantedTTL/3 + batchDelay
)

// A wantedFixture is a held lock on locktest.Key.
type wantedFixture struct {
	t     *testing.T
	s     *redistest.Server
	link  *redistest.Link // the holder's network link
	lease heldLease
}

// wantedNonEvents lists things that must not close a holder's Wanted channel. A
// case calls Wanted up front unless it involves a real, temporary waiter.
var wantedNonEvents = map[string]func(c wantedFixture){
	"attempts that do not queue": func(c wantedFixture) {
		c.lease.Wanted()
		retries := useAcquire(c.s.Client(), warlock.WithRetry(2, time.Millisecond))
		mustMatch(c.t, retries.once(c.t.Context()), warlock.ErrNotAcquired)
	},
	"an extension": func(c wantedFixture) {
		c.lease.Wanted()
		mustMatch(c.t, c.lease.Extend(c.t.Context(), wantedTTL), nil)
	},
	"a short outage": func(c wantedFixture) {
		c.lease.Wanted()
		c.link.Down()
		c.s.WaitIdle()
		c.link.Up()
	},
	"a waiter gave up": func(c wantedFixture) {
		err := callWithin(byRenewal/2, useAcquire(c.s.Client()).once)
		mustMatch(c.t, err, warlock.ErrNotAcquired)
	},
	"a waiter died": func(c wantedFixture) {
		link := new(redistest.Link)
		waiter := locktest.Begin(c.t, useAcquire(link.Client(c.s, locktest.NoRetries)).once)
		link.Down()
		time.Sleep(byRenewal / 2)
		c.t.Cleanup(waiter.Cancel)
	},
}

// Wanted is closed by the next renewal if another process waits, and for no other reason.
func TestWanted(t *testing.T) {
	holders := map[string]func(*redis.Client) use{
		"Mutex": func(c *redis.Client) use {
			return useDo(warlock.NewMutex(c, locktest.Key, wantedTTL).Do)
		},
		"reader": func(c *redis.Client) use {
			return useDo(locktest.Lockers["Keyed reads"](c, wantedTTL).Do)
		},
		"permit": func(c *redis.Client) use {
			return useDo(warlock.NewSemaphore(c, locktest.Key, 100, wantedTTL).Do)
		},
		"Acquire":    func(c *redis.Client) use { return useAcquire(c) },
		"WithShared": func(c *redis.Client) use { return useAcquire(c, warlock.WithShared()) },
	}
	for name, holder := range holders {
		for nonEvent, happen := range redistest.SampleFor(name, holders, wantedNonEvents) {
			t.Run(name+"/"+nonEvent, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					link := new(redistest.Link)
					var waiter *locktest.Pending
					mustMatch(t, holder(link.Client(s))(t.Context(), func(l heldLease) {
						happen(wantedFixture{t, s, link, l})
						wantNotWanted(t, l)
						waiter = locktest.Begin(t, useAcquire(s.Client()).once)
						locktest.WaitWithin(t, byRenewal, l.Wanted(), "the holder is notified")
					}), nil)
					waiter.SucceedsAfter(0, wantedTTL) // a dead waiter may be ahead
				})
			})
		}
	}
}

// wantNotWanted fails the test if l is wanted by the time of its second renewal from now.
func wantNotWanted(t *testing.T, l heldLease) {
	t.Helper()
	select {
	case <-l.Wanted():
		t.Error("Wanted is closed although nobody is blocked")
	case <-time.After(2 * byRenewal):
	}
}

// A goroutine that waits is noticed at once. One that tries, shares the lock or has left is not.
func TestWantedByAGoroutine(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, wantedTTL)
		first := locktest.RLock(t, rw)
		first.Wanted()
		wantTry(t, locktest.WriteLocker(rw), false)
		mustMatch(t, rw.RDo(t.Context(), noWork), nil)
		locktest.RLock(t, locktest.NewRW(s, wantedTTL))
		wantNotWanted(t, first)

		writer := locktest.Begin(t, rw.LockContext)
		locktest.Wait(t, first.Wanted(), "the holder is notified")
		writer.Cancel()
		wantNotWanted(t, locktest.RLock(t, rw))
	})
}

// With WithRetention, a holder notices another process without waiting for a renewal.
func TestWantedOfARetainedLock(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, wantedTTL)
		r.Retain()
		l := locktest.MustLock(t, r.Locker)
		l.Wanted()
		wantTry(t, locktest.WriteLocker(mutexOf(s.Client())), false)
		wantNotWanted(t, l)
		waiter := locktest.Begin(t, mutexOf(s.Client()).LockContext)
		locktest.Wait(t, l.Wanted(), "the holder is notified")
		r.Unlock()
		waiter.Succeeds()
	})
}

// A waiter that arrived before Wanted was called counts too, but not against its own later hold.
func TestWantedAfterTheWaiterArrived(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f, other := newLocker(s.Client(), wantedTTL), locktest.NewMutex(s, wantedTTL)
		l := locktest.MustLock(t, f)
		waiter := locktest.Begin(t, other.LockContext)
		locktest.WaitWithin(t, byRenewal, l.Wanted(), "the holder is notified")
		locktest.MustUnlock(t, f)
		waiter.Succeeds()
		wantNotWanted(t, other.Lease())
		locktest.Unlock(t, other)
	})
}

// When Redis refuses a goroutine a permit, holders in the same process are notified too.
func TestWantedOfASemaphoreThatOthersFill(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem, other := newSemaphore(s, 2), newSemaphore(s, 2)
		acquirePermits(t, other, 1)
		var waiter *locktest.Pending
		err := useDo(sem.Do)(t.Context(), func(l heldLease) {
			wanted := l.Wanted()
			waiter = locktest.Begin(t, sem.Acquire)
			locktest.Wait(t, wanted, "the holder is notified")
		})
		mustMatch(t, err, nil)
		waiter.Succeeds()
	})
}

// Goroutines that were refused earlier but whose grants are in flight do not count as blocked.
func TestWantedAfterAWaitForFreePermits(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem, link := distantSemaphore(t, s, 100)
		writer := mustAcquire(t, s.Client())
		var waiters []*locktest.Pending
		for range 20 {
			waiters = append(waiters, locktest.Begin(t, func(ctx context.Context) error {
				return useDo(sem.Do)(ctx, func(l heldLease) { wantNotWanted(t, l) })
			}))
		}
		time.Sleep(time.Second)
		link.InjectFaults(nil)
		wantRelease(t, writer, nil) // grants 16 permits; the other waiters retry
		for _, w := range waiters {
			w.SucceedsAfter(0, wantedTTL)
		}
	})
}

// A failed check for waiters is logged, and repeated at the next renewal.
func TestWantedAfterAFailedCheck(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link, log := new(redistest.Link), new(redistest.Log)
		client := link.Client(s, locktest.NoRetries)
		m := warlock.NewMutex(client, locktest.Key, wantedTTL, warlock.WithLogger(log.Logger()))
		wanted := locktest.Lock(t, m).Wanted()
		time.Sleep(wantedTTL / 2) // the first renewal loads its script
		waiter := locktest.Begin(t, locktest.NewMutex(s, wantedTTL).LockContext)
		link.InjectFaults(func(n int) redistest.Fault {
			return map[int]redistest.Fault{2: redistest.ProxyError}[n]
		})
		locktest.WaitExactly(t, wantedTTL/2, wanted, "the holder is notified")
		logged := func() bool { return log.Count("could not check for waiters") == 1 }
		redistest.Eventually(t, logged, "the failure is logged")
		locktest.Unlock(t, m)
		waiter.Succeeds()
	})
}

// The request that SetLimit replaces does not close Wanted, although it is
// still queued when the first new permits arrive.
func TestWantedAfterTheLimitWasRaised(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem, link := distantSemaphore(t, s, 2)
		acquirePermits(t, newSemaphore(s, 2), 1)
		err := useDo(sem.Do)(t.Context(), func(l heldLease) {
			waiter := locktest.Begin(t, sem.Acquire)
			time.Sleep(time.Second / 2)
			link.InjectFaults(func(n int) redistest.Fault { // a later request overtakes the first
				time.Sleep(map[int]time.Duration{1: roundTrip}[n])
				return redistest.NoFault
			})
			sem.SetLimit(100)
			s.WaitIdle()
			wanted := l.Wanted()
			waiter.SucceedsAfter(roundTrip, roundTrip)
			select {
			case <-wanted:
				t.Error("Wanted is closed although 97 permits are free")
			default:
			}
		})
		mustMatch(t, err, nil)
	})
}
