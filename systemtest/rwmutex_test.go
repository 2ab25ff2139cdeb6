package systemtest

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A reader whose server is gone waits until it is back; a try says so.
func TestRLockOverAnOutage(t *testing.T) {
	t.Parallel() // it mostly waits
	s := redistest.Start(t)
	rw := locktest.NewRW(s, 3*time.Second) // long enough for a busy machine to answer the last release
	lease := locktest.RLock(t, rw)
	s.Kill()
	select {
	case <-lease.Context().Done():
	case <-time.After(redistest.Patience):
		t.Fatal("the lease did not end without a server")
	}
	if err := rw.RUnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
		t.Errorf("RUnlockContext: %v", err)
	}
	if ok, err := rw.TryRLockContext(t.Context()); ok || err == nil {
		t.Errorf("TryRLockContext: %v, %v", ok, err)
	}
	done := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) })
	s.Restart()
	if err := locktest.Wait(t, done, "the reader has the lock"); err != nil {
		t.Fatal(err)
	}
	locktest.RUnlock(t, rw)
}

// A process's readers are renewed, and its share ends with it, whatever the
// others do.
func TestReadersAreRenewedEachByItself(t *testing.T) {
	s := redistest.Start(t)
	const ttl = locktest.Long / 10
	clock := clockwork.NewFakeClock()
	short, lasting := locktest.NewRW(s, ttl, warlock.WithClock(clock)), locktest.NewRW(s, locktest.Long)
	a, b := locktest.RLock(t, short), locktest.RLock(t, lasting)
	if got := s.TTL(locktest.Key); got <= locktest.Long-redistest.Patience {
		t.Errorf("a short ttl shortened the lock to %v", got)
	}
	first := a.Deadline()
	clock.Advance(ttl / 3)
	redistest.Eventually(t, func() bool { return a.Deadline().After(first) }, "the short one is renewed")
	if b.Context().Err() != nil || s.TTL(locktest.Key) <= locktest.Long-redistest.Patience {
		t.Errorf("the other's renewal shortened the lock to %v", s.TTL(locktest.Key))
	}
	locktest.RUnlock(t, lasting)
	if got := s.TTL(locktest.Key); got > ttl {
		t.Errorf("when the lasting one has left, the lock lives for %v", got)
	}
	locktest.RUnlock(t, short)
	locktest.OnlyFence(t, s)
}

// Promise: wake-ups are hints. A reader whose mailbox hears nothing lets a
// writer have the lock all the same, and gets it back.
func TestPromiseWakeUpsAreHintsForReaders(t *testing.T) {
	s := redistest.Start(t)
	s.Do("ACL", "SETUSER", "default", "resetchannels")
	const ttl = 300 * time.Millisecond
	rw, writer := locktest.NewRW(s, ttl), locktest.NewRW(s, ttl)
	ctx, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	for range 3 { // somebody always reads
		group.Go(func() {
			for ctx.Err() == nil {
				rw.RLock()
				<-time.After(5 * time.Millisecond)
				rw.RUnlock()
			}
		})
	}
	for range 5 {
		redistest.Eventually(t, func() bool { return rw.RLease() != nil }, "others read")
		locktest.WLock(t, writer)
		writer.Unlock()
	}
	cancel()
	group.Wait()
	locktest.OnlyFence(t, s)
}
