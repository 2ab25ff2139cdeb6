package contract_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A crew is goroutines that wait for one Mutex. Each, when it has it, waits to
// be told to go on.
type crew struct {
	t     *testing.T
	m     *warlock.Mutex
	holds chan *warlock.Lease // of who has just locked
	goOn  chan func()         // what to do before unlocking
	group sync.WaitGroup
}

// newCrew locks m, lets n goroutines wait for it, and unlocks it for the first.
// As they waited when Redis was asked for it, it can be handed on among them.
func newCrew(t *testing.T, m *warlock.Mutex, n int) *crew {
	t.Helper()
	c := &crew{t: t, m: m, holds: make(chan *warlock.Lease), goOn: make(chan func())}
	locktest.Lock(t, m)
	for range n {
		c.add()
	}
	locktest.Unlock(t, m)
	return c
}

// add starts one more goroutine, and returns when it waits.
func (c *crew) add() {
	c.group.Go(func() {
		c.m.Lock()
		c.holds <- c.m.Lease()
		(<-c.goOn)()
		c.m.Unlock()
	})
	synctest.Wait()
}

func (c *crew) next() *warlock.Lease {
	c.t.Helper()
	return locktest.Wait(c.t, c.holds, "the next goroutine holds")
}

// rest lets all others have the lock.
func (c *crew) rest(n int) {
	c.t.Helper()
	for i := range n {
		if i > 0 {
			c.next()
		}
		c.goOn <- func() {}
	}
	c.group.Wait()
}

// Inside a process the lock goes from goroutine to goroutine without Redis, and
// each has its own, higher token and its own context.
func TestPromiseTokensRiseOverLocalHandOffs(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, _, count := locktest.CountingMutex(s)
		const n = 20
		c := newCrew(t, m, n)
		first := c.next()
		id, last := s.Get(locktest.Key), first
		before := count.Load()
		for range n - 1 {
			ended := last.Context()
			c.goOn <- func() {}
			l := c.next()
			if l.Fence() <= last.Fence() || s.Get(locktest.Key) != id {
				t.Errorf("token %d after %d; the key holds %q, had %q", l.Fence(), last.Fence(), s.Get(locktest.Key), id)
			}
			if context.Cause(ended) != context.Canceled || l.Context().Err() != nil || m.Lease() != l {
				t.Errorf("the old context ended with %v, the new one with %v", context.Cause(ended), l.Context().Err())
			}
			if err := last.Extend(t.Context(), locktest.LongTTL); !errors.Is(err, warlock.ErrNotHeld) {
				t.Errorf("Extend of the old lease: %v", err)
			}
			last = l
		}
		if got := count.Load() - before; got != 0 {
			t.Errorf("%d hand-offs took %d scripts, want none", n-1, got)
		}
		c.rest(1)
		if next := locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL)); next.Fence() <= last.Fence() {
			t.Errorf("another process got token %d after %d", next.Fence(), last.Fence())
		}
	})
}

// An ID that has left the process never comes to stand for another's hold.
func TestLeaseWhoseIDWasAskedForIsNotHandedOn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, _, _ := locktest.CountingMutex(s)
		c := newCrew(t, m, 3)
		first := c.next()
		c.goOn <- func() {}
		second := c.next()
		late := first.ID() // the lock has gone on under the ID that this was
		if late == s.Get(locktest.Key) || late != first.ID() {
			t.Errorf("the ID of an ended lease is %q, then %q; the lock's is %q", late, first.ID(), s.Get(locktest.Key))
		}
		if err := warlock.Release(t.Context(), s.Client(), locktest.Key, late); !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Release by the ID of an ended lease: %v", err)
		}
		id := second.ID()
		if id != s.Get(locktest.Key) {
			t.Errorf("the ID is %q, and the key holds %q", id, s.Get(locktest.Key))
		}
		c.goOn <- func() {}
		third := c.next()
		if third.ID() == id || second.ID() != id || third.Fence() <= second.Fence() {
			t.Errorf("the ID went on to the next: %q, then %q", id, third.ID())
		}
		if err := warlock.Release(t.Context(), s.Client(), locktest.Key, id); !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Release by the ID that was asked for: %v", err)
		}
		c.rest(1)
	})
}

// What is not a plain hold goes back to Redis: one that was extended, one that
// is not renewed, one that was lost, one past the time of the process's turn.
func TestLeasesThatAreNotHandedOn(t *testing.T) {
	for name, c := range map[string]struct {
		opts   []warlock.Option
		before func(t *testing.T, s *redistest.Server, l *warlock.Lease, clock *clockwork.FakeClock)
	}{
		"extended": {before: func(t *testing.T, _ *redistest.Server, l *warlock.Lease, _ *clockwork.FakeClock) {
			if err := l.Extend(t.Context(), 2*locktest.LongTTL); err != nil {
				t.Error(err)
			}
		}},
		"without renewal": {opts: []warlock.Option{warlock.WithoutRenewal()}},
		"lost": {before: func(t *testing.T, s *redistest.Server, l *warlock.Lease, _ *clockwork.FakeClock) {
			s.Do("SET", locktest.Key, "a thief", "PX", 50)
			if err := l.Extend(t.Context(), locktest.LongTTL); !errors.Is(err, warlock.ErrLeaseLost) {
				t.Errorf("Extend: %v", err)
			}
			s.Do("DEL", locktest.Key)
		}},
		"time": {before: func(_ *testing.T, _ *redistest.Server, _ *warlock.Lease, clock *clockwork.FakeClock) {
			clock.Advance(lock.HandOffTime)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				m, clock, _ := locktest.CountingMutex(s, c.opts...)
				crew := newCrew(t, m, 2)
				l := crew.next()
				id := s.Get(locktest.Key)
				crew.goOn <- func() {
					if c.before != nil {
						c.before(t, s, l, clock)
					}
				}
				next := crew.next()
				if s.Get(locktest.Key) == id || s.Get(locktest.Key) != next.ID() || next.Fence() <= l.Fence() {
					t.Errorf("the lock was handed on: the key holds %q, had %q", s.Get(locktest.Key), id)
				}
				crew.rest(1)
			})
		})
	}
}

func TestLeaseIsHandedOnUntilTheTurnIsOver(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, clock, _ := locktest.CountingMutex(s)
		c := newCrew(t, m, 3)
		c.next()
		id := s.Get(locktest.Key)
		c.goOn <- func() { clock.Advance(lock.HandOffTime - 1) }
		c.next()
		if s.Get(locktest.Key) != id {
			t.Error("the lease was not handed on before the turn was over")
		}
		c.goOn <- func() { clock.Advance(1) } // counted from when Redis was asked, not from the hand-off
		c.next()
		if s.Get(locktest.Key) == id {
			t.Error("the lease was handed on after the turn was over")
		}
		c.rest(1)
	})
}

// Even if no time passes, a process hands the lock over only MaxHandOffs times before
// another process gets its turn.
func TestBusyProcessLetsOthersIn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		c, other := newCrew(t, locktest.NewMutex(s, locktest.LongTTL), 2),
			locktest.NewMutex(s, locktest.LongTTL)
		c.next()
		waiter := locktest.Begin(t, other.LockContext)
		for range lock.MaxHandOffs {
			c.goOn <- func() {}
			c.next()
			c.add()
		}
		c.goOn <- func() {}
		waiter.Succeeds()
		locktest.Unlock(t, other)
		c.next()
		c.rest(1)
	})
}
