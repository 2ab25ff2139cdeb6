package contract_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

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
	for name, newHolder := range redistest.Sample(lockersAndPermit(), "Mutex", "Keyed reads") {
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
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), locktest.LongTTL)
		mustMatch(t, f.Do(t.Context(), noWork), nil) // loads the scripts
		expect := func(what string, want int, call func()) {
			before := s.Link.Requests()
			call()
			if got := int(s.Link.Requests() - before); got != want {
				t.Errorf("%s took %d round trips, want %d", what, got, want)
			}
		}
		expect("Lock", 1, f.Lock)
		expect("TryLock of a lock that this process holds", 0, func() { wantTry(t, f, f.IsReader()) })
		expect("Unlock", 1, f.Unlock)
		expect("TryLock", 1, func() { f.TryLock() })
		f.Unlock()
	})
}

func TestLostLeaseStaysCurrentUntilUnlock(t *testing.T) {
	eachWriter(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		const ttl = 3 * time.Second
		f := newLocker(s.Client(), ttl)
		l := locktest.MustLock(t, f)
		s.Do("SET", locktest.Key, "a thief", "PX", 60000)
		locktest.WaitWithin(t, ttl/3+batchDelay, l.Context().Done(), "the first renewal ends the lease")
		mustMatch(t, context.Cause(l.Context()), warlock.ErrLeaseLost)
		if f.Lease() != l {
			t.Error("Lease stopped returning the lost lease before Unlock")
		}
		if f.TryLock() {
			t.Error("TryLock succeeded before Unlock")
		}
		mustMatch(t, l.Extend(t.Context(), time.Second), warlock.ErrLeaseLost)
		mustMatch(t, f.UnlockContext(t.Context()), warlock.ErrLeaseLost)
		if got := s.Get(locktest.Key); got != "a thief" {
			t.Errorf("the key holds %q, want the other holder's value", got)
		}
	})
}

func TestExtendLease(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), time.Minute)
		l := locktest.MustLock(t, f)
		for _, d := range []time.Duration{time.Hour, time.Minute} { // never shortens the lease
			mustMatch(t, l.Extend(t.Context(), d), nil)
			if ttl := s.TTL(locktest.Key); ttl != time.Hour {
				t.Errorf("after Extend(%v) the key expires in %v, want an hour", d, ttl)
			}
			wantDeadline(t, l, time.Hour)
		}
		err := l.Extend(t.Context(), time.Millisecond)
		locktest.Contains(t, fmt.Sprint(err), `"invoice:42"`, "1ms", "at least 10ms")
		f.Unlock()
		mustMatch(t, l.Extend(t.Context(), time.Hour), warlock.ErrNotHeld)
		locktest.AssertOnlyFences(t, s)
	})
}

// A canceled wait reports the cause and leaves nothing behind. A canceled context locks nothing.
func TestLockContextEnds(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		holder, f := locktest.NewMutex(s, locktest.LongTTL), newLocker(s.Client(), locktest.LongTTL)
		holder.Lock()
		ctx, cancel := context.WithCancelCause(t.Context())
		calls := []<-chan error{goCall(ctx, f.LockContext), goCall(ctx, f.LockContext)}
		s.WaitIdle()
		reason := errors.New("the shop is closed")
		cancel(reason)
		for _, call := range calls {
			err := locktest.Wait(t, call, "LockContext returns")
			mustMatch(t, err, context.Canceled, reason)
			locktest.Contains(t, err.Error(), `"invoice:42"`)
		}
		locktest.WaitQueued(t, s, 0)
		locktest.Unlock(t, holder)

		mustMatch(t, f.LockContext(ctx), context.Canceled)
		mustMatch(t, tryLockErr(f.TryLockContext)(ctx), context.Canceled)
		mustMatch(t, f.Do(ctx, noWork), context.Canceled)
		f.AssertUnused(t)
		locktest.AssertOnlyFences(t, s)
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
	const fence = "warlock:{" + locktest.Key + "}:fence"
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		for key, advice := range map[string]string{locktest.Key: "another key", fence: fence} {
			s.Do("RPUSH", key, "an element")
			wantPermanentError(t, newLocker(s.Client(), locktest.LongTTL), "WRONGTYPE", advice)
			if s.Do("LPOP", key) != "an element" || len(s.Keys()) > 0 {
				t.Errorf("the list was changed, or keys were left: %q", s.Keys())
			}
		}
	})
}

func TestVetReportsCopies(t *testing.T) {
	redistest.SkipUnlessLong(t)
	redistest.Require(t, "go")
	out, err := exec.CommandContext(t.Context(), "go", "vet", "./testdata/copies").CombinedOutput()
	if err == nil {
		t.Fatal("go vet accepts a copy of a Mutex")
	}
	locktest.Contains(t, string(out), "passes lock by value",
		"warlock.Mutex", "warlock.RWMutex", "warlock.Keyed")
}

// A package that sees redis.Client takes seconds to compile: see internal/driver/driver.go.
func TestOnlyTheEdgeSeesTheClient(t *testing.T) {
	redistest.SkipUnlessLong(t) // it may have to compile the library
	redistest.Require(t, "go")
	const (
		library = "github.com/warlock-go/warlock"
		user    = library + "/internal/test/contract/testdata/user"
		wrapper = "go.shape.struct { *github.com/redis/go-redis/v9.baseClient"
	)
	edge := []string{library, library + "/internal/driver"}
	// The gate turns off inlining, which would hide types that an inlined function brings along.
	list := exec.CommandContext(t.Context(), "go", "list", "-export", "-deps",
		"-gcflags="+library+"/...=", "-f", "{{.ImportPath}} {{.Export}}", user)
	list.Stderr = t.Output()
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for line := range strings.Lines(string(out)) {
		name, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		if !strings.HasPrefix(name, library) {
			continue
		}
		archive, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if bytes.Contains(archive, []byte(wrapper)) {
			got = append(got, name)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, edge) {
		t.Errorf("wrappers for redis.Client are generated in %q, want only in %q", got, edge)
	}
}
