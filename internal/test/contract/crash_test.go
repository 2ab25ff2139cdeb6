package contract_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests a process dies or stops: its Line goes down or freezes. systemtest
// does the same to real processes.

// crashTTL is the TTL of the process that fails.
const crashTTL = 3 * time.Second

// A crash is one way in which a process fails.
type crash struct{ begin, end func(*redistest.Link) }

var crashes = map[string]crash{
	"killed":  {(*redistest.Link).Down, (*redistest.Link).Up},
	"stopped": {(*redistest.Link).Freeze, (*redistest.Link).Thaw},
}

// succeedsAtExpiry checks that waiter gets the lock when a lease of crashTTL, which
// begins now, expires. Redis counts in whole milliseconds.
func succeedsAtExpiry(t *testing.T, waiter *locktest.Pending) {
	t.Helper()
	waiter.SucceedsAfter(crashTTL, crashTTL+time.Millisecond)
}

// A lease lasts as long as its process. One TTL after the last renewal the next waiter
// has the lock, with a higher token, and the old holder knows that it has lost it.
func TestPromiseADeadHolderLosesTheLock(t *testing.T) {
	for name, c := range crashes {
		t.Run(name, func(t *testing.T) {
			eachOfThese(t, facesAndPermit(), c.testHolder)
		})
	}
}

func (c crash) testHolder(t *testing.T, s *redistest.Server, newFace locktest.NewLocker) {
	line, next := new(redistest.Link), locktest.NewMutex(s, locktest.LongTTL)
	holder := newFace(line.Client(s), crashTTL)
	old := locktest.MustLock(t, holder)
	waiter := locktest.Begin(t, next.LockContext)
	time.Sleep(2 * crashTTL)
	waiter.Blocked()
	if err := old.Extend(t.Context(), crashTTL); err != nil { // the last renewal
		t.Fatal(err)
	}
	c.begin(line)
	ended := make(chan time.Time, 1)
	context.AfterFunc(old.Context(), func() { ended <- time.Now() })
	deadline := time.Now().Add(crashTTL - lease.Margin(crashTTL))
	succeedsAtExpiry(t, waiter)
	if at := locktest.Wait(t, ended, "the old lease ends"); !at.Equal(deadline) {
		t.Errorf("the old lease ended at %v, want %v", at, deadline)
	}
	wantHigherToken(t, next.Lease(), old.Fence())

	c.end(line)
	for _, err := range []error{
		context.Cause(old.Context()), old.Extend(t.Context(), crashTTL),
		holder.UnlockContext(t.Context()),
	} {
		if !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("the old holder got %v, want ErrLeaseLost", err)
		}
	}
	s.WaitIdle()
	locktest.Unlock(t, next)
}

// All that wait behind a dead holder and may hold the lock together get it together.
func TestWaitersShareAfterADeadWriter(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Link)
		warlock.NewMutex(line.Client(s), locktest.Key, crashTTL).Lock()
		first := locktest.Begin(t, locktest.NewRW(s, locktest.LongTTL).RLockContext)
		second := locktest.Begin(t, locktest.NewRW(s, locktest.LongTTL).RLockContext)
		line.Down()
		succeedsAtExpiry(t, first)
		second.Succeeds()
	})
}

func TestAllLocksOfADeadHolderAreFree(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line, k := new(redistest.Link), locktest.NewKeyed(s, locktest.LongTTL)
		dead := warlock.NewKeyed(line.Client(s), locktest.Prefix, crashTTL)
		var waiters []*locktest.Pending
		for _, id := range numberedIDs(20) {
			dead.Lock(id)
			waiters = append(waiters, locktest.Begin(t, locktest.KeyedWriteLocker(k, id).LockContext))
		}
		line.Down()
		succeedsAtExpiry(t, waiters[0])
		for _, w := range waiters[1:] {
			w.Succeeds()
		}
	})
}

// The permits of a dead process expire, and the others stay.
func TestPromisePermitsOfTheDeadAreFree(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line, alive := new(redistest.Link), newSemaphore(s, 3)
		take(t, warlock.NewSemaphore(line.Client(s), locktest.Key, 3, crashTTL), 2)
		take(t, alive, 1)
		first, second := locktest.Begin(t, alive.Acquire), locktest.Begin(t, alive.Acquire)
		line.Down()
		succeedsAtExpiry(t, first)
		second.Succeeds()
		giveBack(t, alive, 3)
		locktest.AssertOnlyFences(t, s)
	})
}

// A reader with a short TTL does not shorten another's lease, and when it dies the
// other's does not prolong it.
func TestPromiseReadersHaveDeadlinesOfTheirOwn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line, lasting := new(redistest.Link), locktest.NewRW(s, locktest.LongTTL)
		lasting.RLock()
		warlock.NewRWMutex(line.Client(s), locktest.Key, crashTTL).RLock()
		writer := locktest.NewMutex(s, locktest.LongTTL)
		waiter := locktest.Begin(t, writer.LockContext)
		time.Sleep(2 * crashTTL) // ends with a renewal
		s.WaitIdle()
		if got, want := s.TTL(locktest.Key), locktest.LongTTL-2*crashTTL; got != want {
			t.Errorf("the key expires in %v, want %v", got, want)
		}
		line.Down()
		locktest.RUnlock(t, lasting)
		succeedsAtExpiry(t, waiter)
		locktest.Unlock(t, writer)
		locktest.AssertOnlyFences(t, s)
	})
}

// The first renewal by another reader after the deadline removes a dead reader.
func TestReaderDiesWhileOthersRenew(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line, alive := new(redistest.Link), locktest.NewRW(s, crashTTL)
		warlock.NewRWMutex(line.Client(s), locktest.Key, crashTTL).RLock()
		line.Down()
		time.Sleep(time.Millisecond)
		alive.RLock()
		redistest.After(t, crashTTL, func() bool { return locktest.ReaderCount(s) == 1 }, "one reader is left")
		locktest.RUnlock(t, alive)
		locktest.AssertOnlyFences(t, s)
	})
}

// Killed waiters cost nothing, because their subscriptions are gone. Stopped ones look
// alive: the first is granted the lock, and the others have expired when that lease has.
func TestPromiseTheDeadDoNotHoldUpTheQueue(t *testing.T) {
	for name, c := range crashes {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				line, holder := new(redistest.Link), locktest.NewMutex(s, locktest.LongTTL)
				locktest.Lock(t, holder)
				for range 20 {
					locktest.Begin(t, warlock.NewMutex(line.Client(s), locktest.Key, crashTTL).LockContext)
				}
				waiter := locktest.Begin(t, locktest.NewMutex(s, crashTTL).LockContext)
				c.begin(line)
				time.Sleep(time.Millisecond)
				locktest.Unlock(t, holder)
				if name == "killed" {
					waiter.Succeeds()
				} else {
					succeedsAtExpiry(t, waiter)
				}
			})
		})
	}
}

// A waiter that was stopped until its grant expired does not use that grant.
func TestStoppedWaiterWaitsAgain(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line, holder := new(redistest.Link), locktest.NewMutex(s, crashTTL)
		m := warlock.NewMutex(line.Client(s), locktest.Key, crashTTL)
		locktest.Lock(t, holder)
		stopped := locktest.Begin(t, m.LockContext)
		line.Freeze()
		locktest.Unlock(t, holder)
		succeedsAtExpiry(t, locktest.Begin(t, holder.LockContext))
		line.Thaw()
		stopped.Blocked()
		fence := holder.Lease().Fence()
		locktest.Unlock(t, holder)
		stopped.Succeeds()
		wantHigherToken(t, m.Lease(), fence)
	})
}

// A reader behind a dead waiting writer joins the other readers at its first poll that
// finds the writer dead.
func TestReaderBehindADeadWaitingWriter(t *testing.T) {
	const poll = crashTTL / 3
	for name, want := range map[string]time.Duration{"killed": poll, "stopped": crashTTL + poll} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				line := new(redistest.Link)
				locktest.NewRW(s, locktest.LongTTL).RLock()
				locktest.Begin(t, warlock.NewMutex(line.Client(s), locktest.Key, crashTTL).LockContext)
				reader := locktest.Begin(t, locktest.NewRW(s, crashTTL).RLockContext)
				crashes[name].begin(line)
				reader.SucceedsAfter(want, want)
			})
		})
	}
}
