package contract_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// wantDeadline fails the test unless l was granted or extended just now, for ttl.
func wantDeadline(t *testing.T, l *warlock.Lease, ttl time.Duration) {
	t.Helper()
	if got, want := time.Until(l.Deadline()), ttl-lease.Margin(ttl); got != want {
		t.Errorf("the deadline is in %v, want %v", got, want)
	}
}

func TestLockUnlock(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), time.Minute)
		if f.Lease() != nil {
			t.Error("a new lock has a lease")
		}
		f.Lock()
		l := f.Lease()
		if !holds(s, f) {
			t.Errorf("the key holds %q, and the lease's ID is %q", s.Get(locktest.Key), l.ID())
		}
		if ttl := s.TTL(locktest.Key); ttl != time.Minute {
			t.Errorf("the key expires in %v, want a minute", ttl)
		}
		wantDeadline(t, l, time.Minute)
		if l.Fence() <= 0 || l.Fence() >= 1<<53 {
			t.Errorf("the fencing token is %d, want one above 0 and below 2^53", l.Fence())
		}
		if err := l.Context().Err(); err != nil {
			t.Errorf("the context of a held lease: %v", err)
		}
		go f.Unlock() // any goroutine may unlock
		s.WaitIdle()
		if f.Lease() != nil {
			t.Error("an unlocked lock has a lease")
		}
		if err := context.Cause(l.Context()); err != context.Canceled {
			t.Errorf("after Unlock the cause is %v, want context.Canceled", err)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// Readers share a key. Any other two locks on it exclude each other and a plain
// SET NX. Fencing tokens increase from each lease to the next.
func TestPromiseReadersShareAndWritersExclude(t *testing.T) {
	for name, newHolder := range lockersAndPermit() {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				holder, client := newHolder(s.Client(), locktest.LongTTL), s.Client()
				var last int64
				for otherName, newOther := range lockersAndPermit() {
					other := newOther(client, locktest.LongTTL)
					last = wantHigherToken(t, locktest.MustLock(t, holder), last)
					shares := strings.HasSuffix(name, "reads") && strings.HasSuffix(otherName, "reads")
					wantTry(t, other, shares)
					if s.Do("SET", locktest.Key, "plain", "NX") != nil {
						t.Error("SET NX succeeded on a held lock")
					}
					locktest.MustUnlock(t, holder)
					last = wantHigherToken(t, locktest.MustLock(t, other), last)
					locktest.MustUnlock(t, other)
				}
				s.Do("SET", locktest.Key, "plain", "NX", "PX", 60000)
				wantTry(t, holder, false)
				if err := warlock.Release(t.Context(), client, locktest.Key, "plain"); err != nil {
					t.Errorf("Release of a plain lock: %v", err)
				}
				wantTry(t, holder, true)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

func TestRoundTrips(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		count := redistest.CountScripts(client)
		f := newLocker(client, locktest.LongTTL)
		locktest.MustLock(t, f) // loads the scripts
		locktest.MustUnlock(t, f)
		count.Store(0)
		expect := func(what string, n int64) {
			t.Helper()
			if got := count.Swap(0); got != n {
				t.Errorf("%s took %d round trips, want %d", what, got, n)
			}
		}
		f.Lock()
		expect("Lock", 1)
		if ok := f.TryLock(); ok != f.IsReader() {
			t.Errorf("TryLock of a lock this process holds: %v", ok)
		} else if ok {
			f.Unlock()
		}
		expect("TryLock of a lock this process holds", 0)
		f.Unlock()
		expect("Unlock", 1)
		f.TryLock()
		expect("TryLock", 1)
		f.Unlock()
	})
}

// A lockerPair creates the write and read sides of one lock. A Mutex is both.
type lockerPair func(client redis.UniversalClient) (write, read sync.Locker)

// Both the write side and the read side of a lock work with sync.Cond.
func TestCond(t *testing.T) {
	for name, newPair := range map[string]lockerPair{
		"Mutex": func(client redis.UniversalClient) (write, read sync.Locker) {
			m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
			return m, m
		},
		"RWMutex": func(client redis.UniversalClient) (write, read sync.Locker) {
			rw := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL)
			return rw, rw.RLocker()
		},
		"Keyed": func(client redis.UniversalClient) (write, read sync.Locker) {
			k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL)
			return k.Locker(locktest.ID), k.RLocker(locktest.ID)
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				testCond(t, newPair, s)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

func testCond(t *testing.T, newPair lockerPair, s *redistest.Server) {
	t.Helper()
	write, read := newPair(s.Client())
	conds := []*sync.Cond{sync.NewCond(write), sync.NewCond(read)}
	ready := false // guarded by the lock
	var done []<-chan error
	for _, cond := range conds {
		for range 3 {
			waits := make(chan struct{})
			done = append(done, locktest.Go(func() error {
				cond.L.Lock()
				defer cond.L.Unlock()
				close(waits)
				for !ready {
					cond.Wait()
				}
				return nil
			}))
			locktest.Wait(t, waits, "a goroutine waits")
		}
	}
	write.Lock()
	ready = true
	for _, cond := range conds {
		cond.Broadcast()
	}
	write.Unlock()
	for _, c := range done {
		locktest.Wait(t, c, "all are woken")
	}
}

func TestLostLeaseStaysCurrentUntilUnlock(t *testing.T) {
	eachWriter(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		const ttl = 3 * time.Second
		f := newLocker(s.Client(), ttl)
		l := locktest.MustLock(t, f)
		s.Do("SET", locktest.Key, "a thief", "PX", 60000)
		locktest.WaitWithin(t, ttl/3+batchDelay, l.Context().Done(), "the first renewal ends the lease")
		if err := context.Cause(l.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("the cause is %v, want ErrLeaseLost", err)
		}
		if f.Lease() != l {
			t.Error("Lease stopped returning the lost lease before Unlock")
		}
		if f.TryLock() {
			t.Error("TryLock succeeded before Unlock")
		}
		if err := l.Extend(t.Context(), time.Second); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Extend of a lost lease: %v", err)
		}
		if err := f.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Unlock of a lost lease: %v", err)
		}
		if got := s.Get(locktest.Key); got != "a thief" {
			t.Errorf("the key holds %q, want the other holder's value", got)
		}
	})
}

func TestExtendLease(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), time.Minute)
		l := locktest.MustLock(t, f)
		for _, d := range []time.Duration{time.Hour, time.Minute} { // never shortens the lease
			if err := l.Extend(t.Context(), d); err != nil {
				t.Fatal(err)
			}
			if ttl := s.TTL(locktest.Key); ttl != time.Hour {
				t.Errorf("after Extend(%v) the key expires in %v, want an hour", d, ttl)
			}
			wantDeadline(t, l, time.Hour)
		}
		err := l.Extend(t.Context(), time.Millisecond)
		if err == nil {
			t.Fatal("Extend accepted a TTL of 1 ms")
		}
		locktest.Contains(t, err.Error(), `"invoice:42"`, "1ms", "at least 10ms")
		f.Unlock()
		if err := l.Extend(t.Context(), time.Hour); !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Extend after Unlock: %v", err)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

func TestLockContextEnds(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		holder, f := locktest.NewMutex(s, locktest.LongTTL), newLocker(s.Client(), locktest.LongTTL)
		locktest.Lock(t, holder)
		ctx, cancel := context.WithCancelCause(t.Context())
		waiting := locktest.Go(func() error { return f.LockContext(ctx) })
		local := locktest.Go(func() error { return f.LockContext(ctx) })
		s.WaitIdle()
		reason := errors.New("the shop is closed")
		cancel(reason)
		for _, c := range []<-chan error{waiting, local} {
			err := locktest.Wait(t, c, "LockContext returns")
			if !errors.Is(err, context.Canceled) || !errors.Is(err, reason) {
				t.Fatalf("LockContext: %v, want context.Canceled and its cause", err)
			}
			locktest.Contains(t, err.Error(), `"invoice:42"`)
		}

		late, cancelLate := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancelLate()
		waiting = locktest.Go(func() error { return f.LockContext(late) })
		err := locktest.WaitExactly(t, time.Millisecond, waiting, "LockContext returns")
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("LockContext: %v, want context.DeadlineExceeded", err)
		}
		if ok, err := f.TryLockContext(late); ok || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("TryLockContext: %v, %v, want context.DeadlineExceeded", ok, err)
		}
		if f.Lease() != nil {
			t.Error("a lock that was not locked has a lease")
		}
		f.AssertUnused(t)
		locktest.WaitQueued(t, s, 0)
		locktest.Unlock(t, holder)
		locktest.AssertOnlyFences(t, s)
	})
}

func TestCanceledContextSendsNothing(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		count := redistest.CountScripts(client)
		f := newLocker(client, locktest.LongTTL)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := f.LockContext(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		if ok, err := f.TryLockContext(ctx); ok || !errors.Is(err, context.Canceled) {
			t.Errorf("TryLockContext: %v, %v", ok, err)
		}
		if n := count.Load(); n != 0 {
			t.Errorf("%d requests were sent", n)
		}
	})
}

// wantPermanentError checks that every way to lock f fails at once with this message.
func wantPermanentError(t *testing.T, f locktest.Locker, substrings ...string) {
	t.Helper()
	substrings = append(substrings, `"invoice:42"`)
	done := locktest.Go(func() error { return f.LockContext(t.Context()) })
	err := locktest.Wait(t, done, "LockContext returns")
	if err == nil {
		t.Fatal("LockContext succeeded")
	}
	locktest.Contains(t, err.Error(), substrings...)
	if ok, err := f.TryLockContext(locktest.Context(t)); ok || err == nil {
		t.Errorf("TryLockContext: %v, %v", ok, err)
	}
	if f.TryLock() {
		t.Error("TryLock succeeded")
	}
	locktest.Contains(t, locktest.PanicText(f.Lock), substrings...)
	f.AssertUnused(t)
}

func TestWrongKeyType(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		s.Do("RPUSH", locktest.Key, "an element")
		wantPermanentError(t, newLocker(s.Client(), locktest.LongTTL), "WRONGTYPE", "another key")
		if n := s.Do("LLEN", locktest.Key); n != int64(1) {
			t.Errorf("the list has %v elements", n)
		}
		if len(s.Keys()) != 1 {
			t.Errorf("keys were left: %q", s.Keys())
		}
	})
}

func TestWrongFenceKeyType(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		fence := "warlock:{" + locktest.Key + "}:fence"
		s.Do("RPUSH", fence, "an element")
		wantPermanentError(t, newLocker(s.Client(), locktest.LongTTL), "WRONGTYPE", fence)
		if len(s.Keys()) != 1 {
			t.Errorf("keys were left: %q", s.Keys())
		}
	})
}

func TestAFreeLockAndItsUnlockSendOneRequestEach(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := warlock.NewMutex(s.Client(), locktest.Key, locktest.LongTTL)
		locktest.LockOnce(t, m) // loads the scripts
		before := s.Link.Requests()
		m.Lock()
		locked := s.Link.Requests() - before
		m.Unlock()
		if requests := s.Link.Requests() - before; locked != 1 || requests != 2 {
			t.Errorf("%d requests after Lock and %d after Unlock, want 1 and 2", locked, requests)
		}
	})
}
