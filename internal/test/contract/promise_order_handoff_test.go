package contract_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The goroutines of one process share one position in the Redis queue and one grant.

// A waiterGroup is a set of goroutines waiting for one Mutex. Each holds it
// until the test sends on proceed.
type waiterGroup struct {
	t       *testing.T
	m       *warlock.Mutex
	holds   chan *warlock.Lease // receives each new holder's lease
	proceed chan func()         // the holder runs this, then unlocks
	group   sync.WaitGroup
}

// newWaiterGroup locks m, queues n goroutines, and unlocks it. They are already waiting
// when the next request goes to Redis, so that grant allows local hand-offs among them.
func newWaiterGroup(t *testing.T, m *warlock.Mutex, n int) *waiterGroup {
	t.Helper()
	c := &waiterGroup{t: t, m: m, holds: make(chan *warlock.Lease), proceed: make(chan func())}
	locktest.Lock(t, m)
	for range n {
		c.add()
	}
	locktest.Unlock(t, m)
	return c
}

// add starts one more goroutine and returns once it is waiting.
func (c *waiterGroup) add() {
	c.group.Go(func() {
		c.m.Lock()
		c.holds <- c.m.Lease()
		(<-c.proceed)()
		c.m.Unlock()
	})
	synctest.Wait()
}

func (c *waiterGroup) next() *warlock.Lease {
	c.t.Helper()
	return locktest.Wait(c.t, c.holds, "the next goroutine has the lock")
}

// finish lets the last n goroutines, including the holder, unlock in order.
func (c *waiterGroup) finish(n int) {
	c.t.Helper()
	for i := range n {
		if i > 0 {
			c.next()
		}
		c.proceed <- func() {}
	}
	c.group.Wait()
}

// A local hand-off sends no request, and gives each holder a higher token and a new context.
func TestPromiseTokensRiseOverLocalHandOffs(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, _, count := locktest.CountingMutex(s)
		const n = 20
		c := newWaiterGroup(t, m, n)
		first := c.next()
		id, last := s.Get(locktest.Key), first
		before := count.Load()
		for range n - 1 {
			ended := last.Context()
			c.proceed <- func() {}
			l := c.next()
			if l.Fence() <= last.Fence() || s.Get(locktest.Key) != id {
				t.Errorf("token %d after %d; the key holds %q, had %q",
					l.Fence(), last.Fence(), s.Get(locktest.Key), id)
			}
			if context.Cause(ended) != context.Canceled || l.Context().Err() != nil || m.Lease() != l {
				t.Errorf("the old context ended with %v, the new one with %v",
					context.Cause(ended), l.Context().Err())
			}
			if err := last.Extend(t.Context(), locktest.LongTTL); !errors.Is(err, warlock.ErrNotHeld) {
				t.Errorf("Extend of the old lease: %v", err)
			}
			last = l
		}
		if got := count.Load() - before; got != 0 {
			t.Errorf("%d hand-offs took %d scripts, want none", n-1, got)
		}
		c.finish(1)
		next := locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL))
		if next.Fence() <= last.Fence() {
			t.Errorf("another process got token %d after %d", next.Fence(), last.Fence())
		}
	})
}

// A lease ID that the caller has seen never comes to identify another goroutine's hold.
func TestLeaseWithExposedIDIsNotHandedOff(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, _, _ := locktest.CountingMutex(s)
		c := newWaiterGroup(t, m, 3)
		first := c.next()
		c.proceed <- func() {}
		second := c.next()
		late := first.ID() // read after the hand-off, so it must differ from the ID in Redis
		if late == s.Get(locktest.Key) || late != first.ID() {
			t.Errorf("the ID of an ended lease is %q, then %q; the lock's is %q",
				late, first.ID(), s.Get(locktest.Key))
		}
		err := warlock.Release(t.Context(), s.Client(), locktest.Key, late)
		if !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Release with the ID of an ended lease: %v", err)
		}
		id := second.ID()
		if id != s.Get(locktest.Key) {
			t.Errorf("the ID is %q, and the key holds %q", id, s.Get(locktest.Key))
		}
		c.proceed <- func() {}
		third := c.next()
		if third.ID() == id || second.ID() != id || third.Fence() <= second.Fence() {
			t.Errorf("the next holder inherited the ID: %q, then %q", id, third.ID())
		}
		err = warlock.Release(t.Context(), s.Client(), locktest.Key, id)
		if !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Release with the exposed ID: %v", err)
		}
		c.finish(1)
	})
}

// A lease is released to Redis instead of handed off locally if it was
// extended, is not renewed, was lost, or is older than HandOffTime.
func TestLeasesThatAreNotHandedOff(t *testing.T) {
	for name, c := range map[string]struct {
		opts   []warlock.Option
		before func(t *testing.T, s *redistest.Server, l *warlock.Lease, clock *clockwork.FakeClock)
	}{
		"extended": {before: func(t *testing.T, _ *redistest.Server, l *warlock.Lease,
			_ *clockwork.FakeClock) {
			if err := l.Extend(t.Context(), 2*locktest.LongTTL); err != nil {
				t.Error(err)
			}
		}},
		"without renewal": {opts: []warlock.Option{warlock.WithoutRenewal()}},
		"lost": {before: func(t *testing.T, s *redistest.Server, l *warlock.Lease,
			_ *clockwork.FakeClock) {
			s.Do("SET", locktest.Key, "another holder", "PX", 50)
			if err := l.Extend(t.Context(), locktest.LongTTL); !errors.Is(err, warlock.ErrLeaseLost) {
				t.Errorf("Extend: %v", err)
			}
			s.Do("DEL", locktest.Key)
		}},
		"time": {before: func(_ *testing.T, _ *redistest.Server, _ *warlock.Lease,
			clock *clockwork.FakeClock) {
			clock.Advance(lock.HandOffTime)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				m, clock, _ := locktest.CountingMutex(s, c.opts...)
				group := newWaiterGroup(t, m, 2)
				l := group.next()
				id := s.Get(locktest.Key)
				group.proceed <- func() {
					if c.before != nil {
						c.before(t, s, l, clock)
					}
				}
				next := group.next()
				if s.Get(locktest.Key) == id || s.Get(locktest.Key) != next.ID() || next.Fence() <= l.Fence() {
					t.Errorf("unexpected local hand-off: the key holds %q, had %q", s.Get(locktest.Key), id)
				}
				group.finish(1)
			})
		})
	}
}

func TestLocalHandOffsEndAtHandOffTime(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, clock, _ := locktest.CountingMutex(s)
		c := newWaiterGroup(t, m, 3)
		c.next()
		id := s.Get(locktest.Key)
		c.proceed <- func() { clock.Advance(lock.HandOffTime - 1) }
		c.next()
		if s.Get(locktest.Key) != id {
			t.Error("no local hand-off before HandOffTime")
		}
		c.proceed <- func() { clock.Advance(1) } // counts from the request, not from the hand-off
		c.next()
		if s.Get(locktest.Key) == id {
			t.Error("local hand-off after HandOffTime")
		}
		c.finish(1)
	})
}

// Even if no time passes, another process gets the lock after MaxHandOffs local hand-offs.
func TestBusyProcessLetsOthersIn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		c, other := newWaiterGroup(t, locktest.NewMutex(s, locktest.LongTTL), 2),
			locktest.NewMutex(s, locktest.LongTTL)
		c.next()
		waiter := locktest.Begin(t, other.LockContext)
		for range lock.MaxHandOffs {
			c.proceed <- func() {}
			c.next()
			c.add()
		}
		c.proceed <- func() {}
		waiter.Succeeds()
		locktest.Unlock(t, other)
		c.next()
		c.finish(1)
	})
}

// When two goroutines alternate, the second gets the lock by a local hand-off, with no request.
func TestAlternatingGoroutinesHandOffLocally(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		locktest.LockOnce(t, m) // loads the scripts
		requests := redistest.CountScripts(client)
		for _, want := range []int64{4, 2, 2} { // the process learns to expect a hand-off
			requests.Store(0)
			first := locktest.Lock(t, m).Fence()
			second := locktest.Begin(t, m.LockContext)
			locktest.Unlock(t, m)
			second.Succeeds()
			wantHigherToken(t, m.Lease(), first)
			locktest.Unlock(t, m)
			if n := requests.Load(); n != want {
				t.Errorf("two acquisitions took %d requests, want %d", n, want)
			}
		}
	})
}

// When a goroutine cancels its wait, its process keeps the queue position and sends no request.
func TestPromiseProcessKeepsQueuePosition(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, later := locktest.NewMutex(s, locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		locktest.Lock(t, holder)
		first, second := locktest.Begin(t, m.LockContext), locktest.Begin(t, m.LockContext)
		last := locktest.Begin(t, later.LockContext)
		requests := redistest.CountScripts(client)
		first.Cancel()
		if n := requests.Load(); n != 0 {
			t.Errorf("canceling took %d requests", n)
		}
		locktest.Unlock(t, holder)
		second.Succeeds()
		last.Blocked()
		locktest.Unlock(t, m)
		last.Succeeds()
		locktest.Unlock(t, later)
	})
}

// A stopper is an Observer that blocks a goroutine when it begins to wait,
// until the channel in its context is closed.
type stopper struct{}

func (stopper) Observe(ctx context.Context, e warlock.Event) {
	if resume, ok := ctx.Value(stopper{}).(chan struct{}); ok && e.Kind == warlock.EventWaiting {
		<-resume
	}
}

// A lease is handed to a goroutine that does not run until the lease is lost.
// Its Lock call must not return that lease.
func TestPromiseLostHandOffIsNotReturned(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = time.Second
		m, resume := locktest.NewMutex(s, ttl, warlock.WithObserver(stopper{})), make(chan struct{})
		m.Lock()
		second := goCall(t.Context(), m.LockContext)
		s.WaitIdle()
		third := goCall(context.WithValue(t.Context(), stopper{}, resume), m.LockContext)
		s.WaitIdle()
		m.Unlock() // through Redis, which reserves tokens for hand-offs
		succeedsBy(t, 0, second)
		m.Unlock()
		if s.Get(locktest.Key) == "" || len(third) > 0 {
			t.Fatal("the lease was not handed to a stopped goroutine")
		}
		s.Expire(locktest.Key)
		time.Sleep(ttl)
		close(resume)
		succeedsBy(t, 0, third)
		if l := m.Lease(); l == nil || l.Context().Err() != nil {
			t.Fatal("Lock returned a lost lease")
		}
		locktest.Unlock(t, m)
		locktest.AssertOnlyFences(t, s)
	})
}
