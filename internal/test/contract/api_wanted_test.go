package contract_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

const (
	wantedTTL = 3 * time.Second

	// byRenewal is the longest time until a holder's next renewal.
	byRenewal = wantedTTL/3 + batchDelay
)

// A wantedLock describes a holder and the other calls on the same lock object.
type wantedLock struct {
	hold    use
	blocked use         // a call that the holder blocks, or nil if none
	try     func() bool // an attempt that fails while held, or nil if none
	shares  bool        // a second hold can succeed concurrently
	retains bool        // the lock supports WithRetention
}

type newWantedLock func(*redis.Client, ...warlock.Option) wantedLock

func wantedLocks() map[string]newWantedLock {
	locks := map[string]newWantedLock{}
	for name, kind := range locktest.Kinds {
		sides := func(c *redis.Client, opts []warlock.Option) (writes, reads locktest.Locker) {
			return kind(c, wantedTTL, opts...).Lock(locktest.ID)
		}
		locks[name] = func(c *redis.Client, opts ...warlock.Option) wantedLock {
			w, _ := sides(c, opts)
			return wantedLock{useDo(w.Do), useDo(w.Do), w.TryLock, false, true}
		}
		if name != "Mutex" {
			locks[name+" reader"] = func(c *redis.Client, opts ...warlock.Option) wantedLock {
				w, r := sides(c, opts)
				return wantedLock{useDo(r.Do), useDo(w.Do), w.TryLock, true, true}
			}
		}
	}
	locks["the only permit"] = func(c *redis.Client, opts ...warlock.Option) wantedLock {
		s := warlock.NewSemaphore(c, locktest.Key, 1, wantedTTL, opts...)
		return wantedLock{hold: useDo(s.Do), blocked: useDo(s.Do), try: s.TryAcquire}
	}
	locks["one permit of 100"] = func(c *redis.Client, opts ...warlock.Option) wantedLock {
		s := warlock.NewSemaphore(c, locktest.Key, 100, wantedTTL, opts...)
		return wantedLock{hold: useDo(s.Do), shares: true}
	}
	for name, mode := range map[string][]warlock.Option{
		"Acquire": nil, "WithShared": {warlock.WithShared()}, "WithLimit": {warlock.WithLimit(100)},
	} {
		locks[name] = func(c *redis.Client, opts ...warlock.Option) wantedLock {
			hold := useAcquire(c, slices.Concat(mode, opts)...)
			return wantedLock{hold: hold, shares: mode != nil}
		}
	}
	return locks
}

// A wantedFixture has a holder and a second process with the same kind of lock.
type wantedFixture struct {
	*testing.T
	s                *redistest.Server
	link             redistest.Link // the holder's network link
	here, there      wantedLock
	writer           use // an exclusive lock in another process
	lease            heldLease
	renews, notified bool // whether the holder renews, and receives notifications
}

func (c *wantedFixture) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// giveUp lets a call wait for a while, then cancels it.
func (c *wantedFixture) giveUp(u use) {
	waiter := locktest.Begin(c, u.once)
	time.Sleep(byRenewal / 2)
	waiter.Cancel()
}

// wantedNonEvents lists things that must not close a holder's Wanted channel. A
// case calls Wanted up front unless it involves a real, temporary waiter.
var wantedNonEvents = map[string]func(c *wantedFixture){
	"nothing": func(c *wantedFixture) { c.lease.Wanted() },
	"nonblocking attempts": func(c *wantedFixture) {
		c.lease.Wanted()
		if c.here.try != nil && c.here.try() {
			c.Error("a local attempt succeeded")
		}
		retries := useAcquire(c.s.Client(), warlock.WithRetry(2, time.Millisecond))
		if err := retries.once(c.Context()); !errors.Is(err, warlock.ErrNotAcquired) {
			c.Errorf("attempts by another process: %v", err)
		}
	},
	"others share the lock": func(c *wantedFixture) {
		c.lease.Wanted()
		if c.here.shares {
			time.Sleep(byRenewal / 2) // long enough that a reader must check Redis
			c.must(errors.Join(c.here.hold.once(c.Context()), c.there.hold.once(c.Context())))
		}
	},
	"an extension": func(c *wantedFixture) {
		c.lease.Wanted()
		c.must(c.lease.Extend(c.Context(), wantedTTL))
	},
	"a short outage": func(c *wantedFixture) {
		c.lease.Wanted()
		c.link.Down()
		c.s.WaitIdle()
		c.link.Up()
	},
	"a goroutine gave up": func(c *wantedFixture) {
		if c.here.blocked != nil {
			c.giveUp(c.here.blocked)
		}
	},
	"a process gave up": func(c *wantedFixture) { c.giveUp(c.writer) },
	"a waiter died": func(c *wantedFixture) {
		link := new(redistest.Link)
		waiter := locktest.Begin(c, useAcquire(link.Client(c.s, locktest.NoRetries)).once)
		link.Down()
		time.Sleep(byRenewal / 2)
		c.Cleanup(waiter.Cancel)
	},
}

// Wanted is closed within the documented time when the holder blocks a waiter, and for no other
// reason. The cases vary the lock type, the option, a preceding non-event, and the waiter.
func TestWanted(t *testing.T) {
	options := map[string]warlock.Option{
		"":               warlock.WithName("no option"),
		"WithRetention":  warlock.WithRetention(time.Minute),
		"WithoutRenewal": warlock.WithoutRenewal(),
		"WithMaxHold":    warlock.WithMaxHold(time.Minute),
	}
	locks := wantedLocks()
	for name, newLock := range locks {
		for option, opt := range redistest.SampleFor(name, locks, options) {
			t.Run(name+" "+option, func(t *testing.T) {
				redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
					c := &wantedFixture{T: t, s: s}
					c.there, c.writer = newLock(s.Client()), useAcquire(s.Client())
					c.renews, c.notified = option != "WithoutRenewal", option == "WithRetention"
					if c.notified && !c.there.retains {
						return
					}
					for i, nonEvent := range slices.Sorted(maps.Keys(wantedNonEvents)) {
						c.here = newLock(c.link.Client(s), opt)
						c.play(nonEvent, i%2 == 0 && c.here.blocked != nil)
					}
				})
			})
		}
	}
}

// play holds the lock through a non-event, then makes a goroutine or another process wait.
func (c *wantedFixture) play(nonEvent string, local bool) {
	for c.notified && c.s.Get(locktest.Key) != "" { // an earlier holder may retain the lock
		time.Sleep(wantedTTL)
	}
	for range 2 { // the second use retains it
		c.must(c.here.hold.once(c.Context()))
		c.s.WaitIdle()
	}
	var waiter *locktest.Pending
	c.must(c.here.hold(c.Context(), func(l heldLease) {
		c.lease = l
		wantedNonEvents[nonEvent](c)
		wanted := l.Wanted()
		time.Sleep(byRenewal)
		c.s.WaitIdle()
		if isClosed(wanted) {
			c.Errorf("%s: Wanted is closed although nobody is waiting", nonEvent)
		}
		waiter = c.wait(nonEvent, local)
	}))
	waiter.SucceedsAfter(0, wantedTTL) // a crashed waiter may be ahead
}

// wait starts a call that the holder blocks, and checks when the holder is notified.
func (c *wantedFixture) wait(nonEvent string, local bool) *locktest.Pending {
	call := c.writer
	if local {
		call = c.here.blocked
	}
	waiter := locktest.Begin(c, call.once)
	undisturbed := nonEvent == "nothing" || nonEvent == "nonblocking attempts"
	switch {
	case local, c.notified && undisturbed:
		locktest.Wait(c, c.lease.Wanted(), nonEvent+": the holder is notified at once")
	case c.renews:
		locktest.WaitWithin(c, byRenewal, c.lease.Wanted(), nonEvent+": the holder is notified")
	}
	return waiter
}

// A waiter that arrived before Wanted was called counts too, but not against its own later hold.
func TestWantedAfterTheWaiterArrived(t *testing.T) {
	eachLockerIn(t, lockersAndPermit(), func(
		t *testing.T, s *redistest.Server, newLocker locktest.NewLocker,
	) {
		f, other := newLocker(s.Client(), wantedTTL), locktest.NewMutex(s, wantedTTL)
		l := locktest.MustLock(t, f)
		waiter := locktest.Begin(t, other.LockContext)
		locktest.WaitWithin(t, byRenewal, l.Wanted(), "the holder is notified")
		locktest.MustUnlock(t, f)
		waiter.Succeeds()
		wanted := other.Lease().Wanted()
		time.Sleep(2 * byRenewal)
		if isClosed(wanted) {
			t.Error("the next holder was notified of its own wait")
		}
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
		if err != nil {
			t.Fatal(err)
		}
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
				return useDo(sem.Do)(ctx, func(l heldLease) {
					wanted := l.Wanted()
					time.Sleep(time.Second)
					if isClosed(wanted) {
						t.Error("Wanted is closed although 80 permits are free")
					}
				})
			}))
		}
		time.Sleep(time.Second)
		link.InjectFaults(nil)
		wantRelease(t, writer, nil) // grants 16 permits; the other waiters retry
		for _, w := range waiters {
			w.SucceedsAfter(0, time.Second)
		}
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
			if isClosed(wanted) {
				t.Error("Wanted is closed although 97 permits are free")
			}
		})
		if err != nil {
			t.Error(err)
		}
	})
}

// A reader that joins after a writer was canceled gets a new, open Wanted channel.
func TestWantedOfALaterReader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, wantedTTL)
		wanted := locktest.RLock(t, rw).Wanted()
		locktest.Begin(t, rw.LockContext).Cancel()
		later := locktest.RLock(t, rw).Wanted()
		s.WaitIdle()
		if !isClosed(wanted) || isClosed(later) {
			t.Errorf("closed: %v and %v, want true and false", isClosed(wanted), isClosed(later))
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

// Without renewals, a holder does not learn that another process is waiting.
func TestWantedWithoutRenewal(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, crashTTL, warlock.WithoutRenewal())
		wanted := locktest.Lock(t, m).Wanted()
		succeedsAtExpiry(t, locktest.Begin(t, locktest.NewMutex(s, locktest.LongTTL).LockContext))
		if isClosed(wanted) {
			t.Error("the holder was notified")
		}
	})
}
