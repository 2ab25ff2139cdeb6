package contract_test

import (
	"context"
	"errors"
	"maps"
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

// eachLocker runs test in a bubble for each of locktest.Lockers.
func eachLocker(t *testing.T, test func(*testing.T, *redistest.Server, locktest.NewLocker)) {
	t.Helper()
	eachLockerIn(t, locktest.Lockers, test)
}

// eachWriter is like eachLocker, but only for write locks.
func eachWriter(t *testing.T, test func(*testing.T, *redistest.Server, locktest.NewLocker)) {
	t.Helper()
	writers := make(map[string]locktest.NewLocker)
	for name, kind := range locktest.Kinds {
		writers[name] = kind.WriteLocker
	}
	eachLockerIn(t, writers, test)
}

func eachLockerIn(
	t *testing.T, lockers map[string]locktest.NewLocker,
	test func(*testing.T, *redistest.Server, locktest.NewLocker),
) {
	t.Helper()
	for name, newLocker := range lockers {
		t.Run(name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, newLocker) })
		})
	}
}

// holds reports whether the server lists f's lease as a holder.
func holds(s *redistest.Server, f locktest.Locker) bool {
	id := f.Lease().ID()
	if f.IsReader() {
		return s.Get(locktest.Key) == locktest.Shared && s.Do("ZSCORE", locktest.Readers, id) != nil
	}
	return s.Get(locktest.Key) == id && id != ""
}

// wantDeadline fails the test unless l was granted or extended just now, for ttl.
func wantDeadline(t *testing.T, l *warlock.Lease, ttl time.Duration) {
	t.Helper()
	if got, want := time.Until(l.Deadline()), ttl-lease.Margin(ttl); got != want {
		t.Errorf("the deadline is in %v, want %v", got, want)
	}
}

// lockersAndPermit returns locktest.Lockers plus a Semaphore permit.
func lockersAndPermit() map[string]locktest.NewLocker {
	lockers := maps.Clone(locktest.Lockers)
	lockers["Semaphore"] = locktest.PermitLocker
	return lockers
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

// wantTry checks the results of TryLockContext and TryLock, and leaves f unlocked.
func wantTry(t *testing.T, f locktest.Locker, want bool) {
	t.Helper()
	got, err := f.TryLockContext(t.Context())
	if got != want || err != nil {
		t.Errorf("TryLockContext: %v, %v, want %v, nil", got, err, want)
	}
	if got {
		locktest.MustUnlock(t, f)
	}
	if f.TryLock == nil {
		return
	}
	if got = f.TryLock(); got != want {
		t.Errorf("TryLock: %v, want %v", got, want)
	}
	if got {
		f.Unlock()
	}
}

// wantHigherToken returns the fencing token of l, which must be above last.
func wantHigherToken(t *testing.T, l *warlock.Lease, last int64) int64 {
	t.Helper()
	if l.Fence() <= last {
		t.Errorf("got token %d after %d", l.Fence(), last)
	}
	return l.Fence()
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

func TestUnlockOfUnlocked(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), locktest.LongTTL)
		for range 2 {
			locktest.Contains(t, locktest.PanicText(f.Unlock), f.UnlockPanicText(), `"invoice:42"`)
			if err := f.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrNotHeld) {
				t.Errorf("UnlockContext of an unlocked lock: %v", err)
			}
			locktest.MustLock(t, f)
			locktest.MustUnlock(t, f)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// Holding a lock does not permit an unlock in the other mode or of another ID.
func TestUnlockWrongModeOrID(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for name, kind := range locktest.Kinds {
			p := kind(s.Client(), locktest.LongTTL)
			writes, reads := p.Lock(locktest.ID)
			other, _ := p.Lock("43")
			locktest.MustLock(t, writes)
			locktest.Contains(t, locktest.PanicText(other.Unlock), "unlocked mutex", `"invoice:43"`)
			if !reads.Exists() {
				locktest.MustUnlock(t, writes)
				continue
			}
			if writes.Lease() == nil || reads.Lease() != nil {
				t.Errorf("%s: want a write lease and no read lease", name)
			}
			locktest.Contains(t, locktest.PanicText(reads.Unlock), "not read-locked", `"invoice:42"`)
			if err := reads.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrNotHeld) {
				t.Errorf("%s: read unlock without a reader: %v", name, err)
			}
			locktest.MustUnlock(t, writes)
			locktest.MustLock(t, reads)
			if reads.Lease() == nil || writes.Lease() != nil {
				t.Errorf("%s: want a read lease and no write lease", name)
			}
			locktest.Contains(t, locktest.PanicText(writes.Unlock), "unlocked mutex", `"invoice:42"`)
			locktest.MustUnlock(t, reads)
			locktest.MustLock(t, writes) // still usable after the panics
			locktest.MustUnlock(t, writes)
			p.AssertUnused(t)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

func TestUnlockWithCanceledContext(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), locktest.LongTTL)
		f.Lock()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := f.UnlockContext(ctx); err != nil {
			t.Errorf("UnlockContext: %v", err)
		}
		f.AssertUnused(t)
		locktest.AssertOnlyFences(t, s)
	})
}

func TestUnlockAfterExpiryKeepsNextHolder(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		late, next := newLocker(s.Client(), locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		before := locktest.MustLock(t, late)
		s.Expire(locktest.Key)
		after := locktest.Lock(t, next)
		if after.Fence() <= before.Fence() {
			t.Errorf("the successor's token %d is not above %d", after.Fence(), before.Fence())
		}
		err := late.UnlockContext(t.Context())
		if !errors.Is(err, warlock.ErrLeaseLost) {
			t.Fatalf("UnlockContext after the expiry: %v", err)
		}
		locktest.Contains(t, err.Error(), `"invoice:42"`)
		if got := s.Get(locktest.Key); got != after.ID() {
			t.Errorf("the key holds %q, want the successor's ID", got)
		}
		locktest.Unlock(t, next)

		locktest.MustLock(t, late)
		s.Expire(locktest.Key)
		late.Unlock() // does not panic
		locktest.MustLock(t, late)
	})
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

func TestDo(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), locktest.LongTTL)
		type ctxKey struct{}
		ctx, cancel := context.WithCancel(context.WithValue(locktest.Context(t), ctxKey{}, "value"))
		fail := errors.New("the invoice is paid")
		err := f.Do(ctx, func(ctx context.Context) error {
			if f.Lease() == nil || !holds(s, f) {
				t.Error("fn runs without the lock")
			}
			if l := warlock.LeaseFrom(ctx); l == nil || l != f.Lease() {
				t.Error("the context does not carry the lease")
			}
			if ctx.Value(ctxKey{}) != "value" || ctx.Err() != nil {
				t.Error("fn's context is done or not derived from Do's")
			}
			cancel()
			locktest.Wait(t, ctx.Done(), "fn's context ends with Do's")
			return fail
		})
		if err != fail {
			t.Errorf("Do returned %v, want fn's error unchanged", err)
		}
		locktest.AssertOnlyFences(t, s)
		if err := f.Do(ctx, nil); !errors.Is(err, context.Canceled) {
			t.Errorf("Do with a canceled context: %v", err)
		}
		if text := locktest.PanicText(func() {
			_ = f.Do(locktest.Context(t), func(context.Context) error { panic("out of paper") })
		}); text != "out of paper" {
			t.Errorf("Do panicked with %q, want fn's panic", text)
		}
		f.AssertUnused(t)
		locktest.AssertOnlyFences(t, s)
	})
}

func TestDoAfterTheLeaseWasLost(t *testing.T) {
	eachWriter(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		const ttl = 3 * time.Second
		f := newLocker(s.Client(), ttl)
		fail := errors.New("written halfway")
		err := f.Do(locktest.Context(t), func(ctx context.Context) error {
			s.Do("SET", locktest.Key, "a thief", "PX", 60000)
			locktest.WaitWithin(t, ttl/3+batchDelay, ctx.Done(), "the first renewal ends fn's context")
			if cause := context.Cause(ctx); !errors.Is(cause, warlock.ErrLeaseLost) {
				t.Errorf("the cause is %v", cause)
			}
			return fail
		})
		if !errors.Is(err, fail) || !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Do returned %v, want fn's error and ErrLeaseLost", err)
		}
		f.AssertUnused(t)
		s.Do("DEL", locktest.Key)
		err = f.Do(locktest.Context(t),
			func(context.Context) error { s.Do("DEL", locktest.Key); return nil })
		if !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Do returned %v, want ErrLeaseLost", err)
		}
		f.AssertUnused(t)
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

func TestClosedClient(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		f := newLocker(client, locktest.LongTTL)
		if err := client.Close(); err != nil {
			t.Fatal(err)
		}
		wantPermanentError(t, f, "client is closed", "keep the client open")
		if err := f.LockContext(t.Context()); !errors.Is(err, redis.ErrClosed) {
			t.Errorf("LockContext: %v", err)
		}
		if _, err := f.TryLockContext(t.Context()); !errors.Is(err, redis.ErrClosed) {
			t.Errorf("TryLockContext: %v", err)
		}
	})
}
