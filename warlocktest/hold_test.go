package warlocktest_test

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// Hold keeps renewing the lock until it is released.
func TestHold(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		release := r.Hold(key)
		mu := warlock.NewMutex(r.Client(), key, ttl, o...)
		r.Advance(3 * time.Minute)
		if mu.TryLock() {
			t.Fatal("the lock is free")
		}
		release()
		mu.Lock()
		release() // leaves the next holder alone
		wantErr(t, mu.UnlockContext(t.Context()), nil)
	})
}

func TestHoldPermits(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		sem := warlock.NewSemaphore(r.Client(), key, 3, ttl, o...)
		wantFree := func(want int) {
			t.Helper()
			free := 0
			for ; sem.TryAcquire(); free++ {
				defer sem.Release()
			}
			if free != want {
				t.Errorf("%d permits are free, want %d", free, want)
			}
		}
		releaseTwo := r.HoldPermits(key, 2, 3)
		r.Advance(5 * time.Minute)
		wantFree(1)
		r.HoldPermits(key, 1, 3) // ends with the test
		wantFree(0)
		releaseTwo()
		releaseTwo()
		wantFree(2)
	})
}

func TestHoldShared(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, o ...warlock.Option) {
		rw := warlock.NewRWMutex(r.Client(), key, ttl, o...)
		first, second := r.HoldShared(key), r.HoldShared(key)
		r.Advance(5 * time.Minute)
		if !rw.TryRLock() {
			t.Fatal("a reader cannot join")
		}
		rw.RUnlock()
		first()
		if rw.TryLock() {
			t.Fatal("a writer has the lock together with a reader")
		}
		second()
		if !rw.TryLock() {
			t.Fatal("the lock is not free")
		}
		rw.Unlock()
	})
}

// A hold fails immediately, and reports the call and the reason.
func TestHoldFails(t *testing.T) {
	r, fake := startFake(t)
	r.HoldPermits(key, 2, 3)
	for want, call := range map[string]func(){
		`Hold("invoice:42"): the lock is held`:              func() { r.Hold(key) },
		`HoldPermits("invoice:42", 2, 3): the lock is held`: func() { r.HoldPermits(key, 2, 3) },
		`HoldShared("invoice:42"): the lock is held`:        func() { r.HoldShared(key) },
		`0, 3): the number of permits must be`:              func() { r.HoldPermits(key, 0, 3) },
		`4, 3): the number of permits must be`:              func() { r.HoldPermits(key, 4, 3) },
	} {
		fake.wantFailure(want, call)
	}
	r.Down()
	fake.wantFailure("call Up", func() { r.Hold("free") })
}
