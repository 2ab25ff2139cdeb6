package protocol_test

import (
	"errors"
	"math"
	"slices"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// permit asks for a permit of a semaphore with that limit, for the round'th time. 0: it does not
// queue.
func permit(id string, limit int, round int64) protocol.Request {
	return protocol.Request{ID: id, Mode: protocol.Permit, Limit: limit, TTL: ttl, Round: round}
}

// granted returns the token of r. The test ends unless it is granted.
func granted(t *testing.T, l *protocol.Lock, r protocol.Request) int64 {
	t.Helper()
	grant, err := l.Acquire(t.Context(), r)
	if err != nil || !grant.Granted {
		t.Fatalf("%s asks: %+v, %v, want a grant", r.ID, grant, err)
	}
	return grant.Token
}

// wantPermits fails the test unless exactly these IDs hold permits.
func wantPermits(t *testing.T, s *redistest.Server, want ...string) {
	t.Helper()
	if got := s.Get(key); len(want) == 0 && got == "" {
		return
	} else if got != "warlock:permits" {
		t.Fatalf("the lock holds %q, want permits", got)
	}
	if s.TTL(key) <= 0 || s.TTL(readers) <= 0 {
		t.Errorf("the lock lives for %v, its permits for %v", s.TTL(key), s.TTL(readers))
	}
	got, err := s.Admin.ZRange(t.Context(), readers, 0, -1).Result()
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%q hold permits, want %q (%v)", got, want, err)
	}
}

// Permits are given up to the limit. A release gives one to the first waiter, and tells it alone.
func TestPermits(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		next := listen(t, s.Client(), 3)
		first, second := granted(t, l, permit(id(1, 1), 2, 1)), granted(t, l, permit(id(2, 1), 2, 0))
		if second <= first+protocol.PermitTokens {
			t.Errorf("the tokens are %d and %d, want %d reserved between them", first, second, protocol.PermitTokens)
		}
		refused(t, l, permit(id(3, 0), 2, 0))
		for n := 1; n <= 2; n++ {
			if g := refused(t, l, permit(id(3, n), 2, 1)); g.Place == 0 || !g.HandsOff || !about(g.Remaining, ttl) {
				t.Errorf("a waiter: %+v", g)
			}
		}
		wantPermits(t, s, id(1, 1), id(2, 1))
		if err := release(t, l, id(1, 1)); err != nil {
			t.Fatal(err)
		}
		wantPermits(t, s, id(2, 1), id(3, 1))
		token := wantGrant(t, next, 0, protocol.Notice{ID: id(3, 1), Round: 1}).Token
		if token <= second+protocol.PermitTokens {
			t.Errorf("the waiter's token is %d after %d", token, second)
		}
		if err := renew(t, l, id(1, 1), first, ttl); !errors.Is(err, protocol.ErrNotHeld) {
			t.Errorf("a renewal after the release: %v", err)
		}
		for _, holder := range []string{id(2, 1), id(3, 1), id(3, 2)} {
			if err := release(t, l, holder); err != nil {
				t.Error(err)
			}
		}
		wantPermits(t, s)
		if n := s.Do("EXISTS", key, readers, queue, waiters, deadlines); n != int64(0) {
			t.Errorf("%d keys are left", n)
		}
	})
}

// A permit ends at its own deadline. A waiter is told when the first one ends, and gets the lock
// then.
func TestPermitsEndAlone(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		dead := permit(id(1, 1), 2, 1)
		dead.TTL = ttl / 2
		granted(t, l, dead)
		granted(t, l, permit(id(2, 1), 2, 1))
		if g := refused(t, l, permit(id(3, 1), 2, 1)); !about(g.Remaining, ttl/2) {
			t.Errorf("a waiter is told %v, want %v", g.Remaining, ttl/2)
		}
		endShare(s, id(1, 1))
		granted(t, l, permit(id(3, 1), 2, 2))
		wantPermits(t, s, id(2, 1), id(3, 1))
	})
}

// Permits, readers, writers and plain locks exclude each other, and each gets its turn.
func TestPermitsBesideOtherLocks(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		hold := func(n int, mode protocol.Mode) protocol.Request {
			return protocol.Request{ID: id(n, 1), Mode: mode, Limit: 2, TTL: ttl, Round: 1}
		}
		granted(t, l, hold(0, protocol.Permit))
		if s.Do("SET", key, "a plain one", "NX", "PX", 1000) != nil {
			t.Error("a plain SET NX took the lock from a permit")
		}
		order := []protocol.Mode{
			protocol.Write, protocol.Permit, protocol.Permit, protocol.Permit, protocol.Read, protocol.Read,
			protocol.Permit, protocol.Write, protocol.Read,
		}
		for i, mode := range order {
			refused(t, l, hold(i+1, mode))
		}
		// Who holds the lock together, by their places in the order.
		for _, together := range [][]int{{0}, {1}, {2, 3}, {3, 4}, {4}, {5, 6}, {6}, {7}, {8}, {9}} {
			var want []string
			for _, n := range together {
				want = append(want, id(n, 1))
			}
			status, err := l.Inspect(t.Context())
			var got []string
			for _, h := range status.Holders {
				got = append(got, h.ID)
			}
			slices.Sort(got)
			if err != nil || !slices.Equal(got, want) {
				t.Fatalf("%q hold the lock, want %q (%v)", got, want, err)
			}
			if err := release(t, l, want[0]); err != nil {
				t.Fatal(err)
			}
		}
		s.Do("SET", key, "a plain one", "PX", 60000)
		if g := refused(t, l, hold(1, protocol.Permit)); g.HandsOff {
			t.Errorf("behind a plain lock: %+v", g)
		}
		s.Do("DEL", key)
		granted(t, l, hold(1, protocol.Permit))
	})
}

// Processes may have different limits. Each gets a permit when fewer are held than its own limit,
// in order of arrival.
func TestLimitsOfPermits(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		for n := range 4 {
			granted(t, l, permit(id(5, n), 5, 1))
		}
		refused(t, l, permit(id(2, 0), 2, 1))
		refused(t, l, permit(id(3, 0), 3, 1))
		refused(t, l, permit(id(5, 4), 5, 1)) // behind the others
		for n, want := range [][]string{
			{id(5, 1), id(5, 2), id(5, 3)},
			{id(5, 2), id(5, 3)},
			{id(2, 0), id(3, 0), id(5, 3), id(5, 4)},
		} {
			if err := release(t, l, id(5, n)); err != nil {
				t.Fatal(err)
			}
			wantPermits(t, s, want...)
		}
		refused(t, l, permit(id(2, 1), 2, 1))
		granted(t, l, permit(id(2, 1), 5, 2)) // it has asked with another limit
		refused(t, l, permit(id(5, 5), 1, 1))
		refused(t, l, permit(id(6, 1), math.MaxInt, 1)) // behind it, and not taken for garbage
		if err := release(t, l, id(5, 5)); !errors.Is(err, protocol.ErrNotHeld) {
			t.Fatal(err)
		}
		wantPermits(t, s, id(2, 0), id(2, 1), id(3, 0), id(5, 3), id(5, 4), id(6, 1))
	})
}

// The value that stands for permits proves nothing by itself, and is nobody's ID.
func TestGarbageForPermits(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		s.Do("SET", key, "warlock:permits", "PX", 60000)
		refused(t, l, permit(id(1, 1), 2, 0))
		s.Do("DEL", key)
		granted(t, l, permit(id(1, 1), 2, 0))
		if err := release(t, l, "warlock:permits"); !errors.Is(err, protocol.ErrNotHeld) {
			t.Errorf("release of the value: %v", err)
		}
		wantPermits(t, s, id(1, 1))
	})
}

// A released version finds a semaphore taken. It takes a waiter for a permit for a writer, and
// grants it the lock alone. Others may join that as soon as it asks again, or renews its lease.
func TestPermitsBesideVersion010(t *testing.T) { permitsBeside(t, newProcess010) }

func TestPermitsBesideVersion2f313a0(t *testing.T) { permitsBeside(t, newProcess2f313a0) }

func permitsBeside(t *testing.T, newProcess func(*testing.T, *redis.Client) process) {
	t.Helper()
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l, older := newLock(t, s.Client()), newProcess(t, s.Client())
		next, nextOlder := listen(t, s.Client(), 1), listen(t, s.Client(), 2)
		for n, open := range []func(token int64){
			func(int64) { granted(t, l, permit(id(1, 1), 2, 2)) },
			func(token int64) {
				r := protocol.Renewal{ID: id(1, 1), Mode: protocol.Permit, Token: token, TTL: ttl}
				if _, err := l.Renew(t.Context(), r); err != nil {
					t.Fatal(err)
				}
			},
		} {
			before, after := id(2, 2*n), id(2, 2*n+1)
			if !older.ask(before) {
				t.Fatal("an older process finds the lock taken")
			}
			refused(t, l, permit(id(1, 1), 2, 1))
			older.unlock(before)
			token := wantGrant(t, next, 0, protocol.Notice{ID: id(1, 1), Round: 1}).Token
			if s.Get(key) != id(1, 1) {
				t.Fatalf("the lock is %q's, want the waiter's", s.Get(key))
			}
			open(token)
			wantPermits(t, s, id(1, 1))
			if last := granted(t, l, permit(id(3, 1), 2, 1)); last <= token+protocol.PermitTokens {
				t.Errorf("the tokens are %d and %d", token, last)
			}
			if older.ask(after) {
				t.Fatal("an older process has the lock beside permits")
			}
			for _, holder := range []string{id(1, 1), id(3, 1)} {
				if err := release(t, l, holder); err != nil {
					t.Fatal(err)
				}
			}
			wantGrant(t, nextOlder, 0, protocol.Notice{ID: after, Round: 1})
			older.unlock(after)
		}
	})
}
