package protocol_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// lingers returns a release after which the lock stays taken for left.
func lingers(l *protocol.Lock, id string, left time.Duration) *protocol.Release {
	return l.NewLingeringRelease(id, func() time.Duration { return left })
}

// A lock that stays taken after its release expires then, and its fence later.
func TestLingeringRelease(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		for _, mode := range []protocol.Mode{protocol.Write, protocol.Read} {
			s.Do("FLUSHALL")
			l := newLock(t, s.Client())
			r := protocol.Request{ID: self, Mode: mode, TTL: time.Minute}
			if g, err := l.Acquire(t.Context(), r); err != nil || !g.Granted {
				t.Fatal(g, err)
			}
			for _, left := range []time.Duration{time.Hour, time.Second, time.Hour} { // it may be repeated
				if err := lingers(l, self, left).Try(t.Context()); err != nil {
					t.Fatal(err)
				}
				if d := s.TTL(l.Key()); d > left || d < left-left/10 {
					t.Errorf("the lock lives for %v, want %v", d, left)
				}
				fence := "warlock:{" + l.Key() + "}:fence"
				if d := s.TTL(fence); d < s.TTL(l.Key())+protocol.FloorLifetime/2 {
					t.Errorf("the fence lives for %v, want longer than the lock", d)
				}
			}
			asked := protocol.Request{ID: another, TTL: time.Minute}
			if g, err := l.Acquire(t.Context(), asked); err != nil || g.Granted {
				t.Errorf("another ID asks for it: %+v, %v", g, err)
			}
			s.Do("FLUSHALL")
			if g, err := l.Acquire(t.Context(), r); err != nil || !g.Granted {
				t.Fatal(g, err)
			}
			if err := lingers(l, self, 0).Try(t.Context()); err != nil || s.Get(l.Key()) != "" {
				t.Errorf("when its time is over: %v, the lock has %q", err, s.Get(l.Key()))
			}
			if err := lingers(l, self, time.Hour).Try(t.Context()); !errors.Is(err, protocol.ErrNotHeld) {
				t.Errorf("of a lock that is not its own: %v", err)
			}
		}
	})
}

// No request of an ID that arrives after its release prolongs the time for which the lock
// stays taken.
func TestLateRequestsOfALingeringID(t *testing.T) {
	const left = time.Second
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		for _, mode := range []protocol.Mode{protocol.Write, protocol.Read} {
			l := newLock(t, s.Client())
			asks := func(round int64) func() error {
				return func() error {
					g, err := l.Acquire(t.Context(), protocol.Request{ID: self, Mode: protocol.Write, TTL: time.Minute, Round: round})
					if g.Granted {
						t.Errorf("mode %v: it has the lock again", mode)
					}
					return err
				}
			}
			for name, late := range map[string]func() error{
				"a renewal": func() error {
					_, err := l.Renew(t.Context(), protocol.Renewal{ID: self, TTL: time.Minute})
					return err
				},
				"an extension": func() error { return l.Extend(t.Context(), self, time.Minute) },
				"a try":        asks(0),
				"a wait":       asks(1),
				"an answer":    func() error { return l.Busy(t.Context(), self, time.Minute) },
			} {
				s.Do("FLUSHALL")
				if g, err := l.Acquire(t.Context(), protocol.Request{ID: self, Mode: mode, TTL: time.Minute}); err != nil || !g.Granted {
					t.Fatal(g, err)
				}
				if err := lingers(l, self, left).Try(t.Context()); err != nil {
					t.Fatal(err)
				}
				if err := late(); err != nil && !errors.Is(err, protocol.ErrNotHeld) {
					t.Errorf("mode %v, %s: %v", mode, name, err)
				}
				if d := s.TTL(l.Key()); d <= 0 || d > left {
					t.Errorf("mode %v, %s: the lock lives for %v, want at most %v", mode, name, d, left)
				}
			}
		}
	})
}

// People see the owner of a lock that stays taken after its release.
func TestOwnerOfALingeringLock(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l, id := newLock(t, s.Client()), self+protocol.Label("billing:eu")
		if g, err := l.Acquire(t.Context(), protocol.Request{ID: id, TTL: time.Minute}); err != nil || !g.Granted {
			t.Fatal(g, err)
		}
		if err := lingers(l, id, time.Minute).Try(t.Context()); err != nil {
			t.Fatal(err)
		}
		if holder := s.Get(l.Key()); holder == id || protocol.OwnerOf(holder) != "billing:eu" {
			t.Errorf("%q has the lock, which %q names", holder, protocol.OwnerOf(holder))
		}
	})
}

// The mailbox of an ID is known whatever the label of its owner is.
func TestNoticesOfLabelledIDs(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		asked := protocol.Request{ID: self, TTL: time.Minute}
		if g, err := l.Acquire(t.Context(), asked); err != nil || !g.Granted {
			t.Fatal(g, err)
		}
		waiter := waiting + protocol.Label("a:b c 1 2")
		channel := protocol.Channel(waiting[:36])
		sub := s.Client().Subscribe(t.Context(), channel)
		t.Cleanup(func() { _ = sub.Close() })
		if _, err := sub.Receive(t.Context()); err != nil {
			t.Fatal(err)
		}
		r := protocol.Request{ID: waiter, TTL: time.Minute, Round: 1}
		if g, err := l.Acquire(t.Context(), r); err != nil || g.Granted {
			t.Fatal(g, err)
		}
		if err := l.NewRelease(self, 0).Try(t.Context()); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), redistest.Patience)
		defer cancel()
		m, err := sub.ReceiveMessage(ctx)
		if err != nil {
			t.Fatal(err)
		}
		n, ok := protocol.ParseNotice(m.Payload)
		if !ok || n.ID != waiter || n.Round != 1 || n.Key != l.Key() {
			t.Errorf("the notice is %+v of %q", n, m.Payload)
		}
	})
}

// The first waiter is told that a lock expires earlier, also if its mailbox is open.
func TestLingeringReleaseTellsAWaiterThatListens(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		next := listen(t, s.Client(), 1)
		acquire(t, l, id(0, 0))
		enqueue(t, l, protocol.Request{ID: id(1, 1), AskSubscribed: true})
		if err := lingers(l, id(0, 0), time.Second).Try(t.Context()); err != nil {
			t.Fatal(err)
		}
		wantGrant(t, next, -1, protocol.Notice{ID: id(1, 1)})
	})
}

// The first 2 live waiters know when the lock is free, whoever of them leaves or has died. On a
// server of a quorum, the first does.
func TestWaitersThatKnowWhenALockIsFree(t *testing.T) {
	for name, c := range map[string]struct {
		open         func(send.Sender, string) (*protocol.Lock, error)
		mode         protocol.Mode
		told, behind []int // the waiters that are told of the release, and of the end of the first wait
	}{
		"behind a writer":         {protocol.Over, protocol.Write, []int{1, 2}, []int{2, 3}},
		"behind a reader":         {protocol.Over, protocol.Read, []int{1, 2}, []int{2, 3}},
		"on a server of a quorum": {protocol.OnVoter, protocol.Write, []int{1}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				l, err := c.open(send.Direct(s.Client()), key)
				if err != nil {
					t.Fatal(err)
				}
				holder := protocol.Request{ID: id(9, 0), Mode: c.mode, TTL: ttl}
				if g, err := l.Acquire(t.Context(), holder); err != nil || !g.Granted {
					t.Fatal(g, err)
				}
				told := queueBehindTheDead(t, s, l, 3)
				if err := lingers(l, holder.ID, time.Second).Try(t.Context()); err != nil {
					t.Fatal(err)
				}
				if got := told(); !slices.Equal(got, c.told) {
					t.Errorf("the release tells %v, want %v", got, c.told)
				}
				if c.behind == nil {
					return // a waiter of a quorum leaves by a concession
				}
				if err := release(t, l, id(1, 1)); !errors.Is(err, protocol.ErrNotHeld) {
					t.Fatal(err)
				}
				if got := told(); !slices.Equal(got, c.behind) {
					t.Errorf("the end of the first wait tells %v, want %v", got, c.behind)
				}
			})
		})
	}
}

// queueBehindTheDead has n waiters queue for l, each with a mailbox of its own, behind one that
// has died. told returns the waiters that have had a notice since it was last called.
func queueBehindTheDead(t *testing.T, s *redistest.Server, l *protocol.Lock, n int) (told func() []int) {
	t.Helper()
	mailbox := func(n int) string { return protocol.Channel(id(n, 0)[:36]) }
	dead, heard := s.Client(), make([]func() protocol.Notice, n+1)
	for i := range heard {
		client := s.Client()
		if i == 0 {
			client = dead
		}
		heard[i] = listen(t, client, i)
		enqueue(t, l, protocol.Request{ID: id(i, 1), AskSubscribed: true})
	}
	if err := dead.Close(); err != nil {
		t.Fatal(err)
	}
	redistest.Eventually(t, func() bool {
		return s.Admin.PubSubNumSub(t.Context(), mailbox(0)).Val()[mailbox(0)] == 0
	}, "the server knows that the first has died")
	return func() (all []int) {
		t.Helper()
		for i := 1; i <= n; i++ {
			s.Do("PUBLISH", mailbox(i), "end 0 0 "+key)
			for heard[i]().ID != "end" {
				all = append(all, i)
			}
		}
		return all
	}
}
