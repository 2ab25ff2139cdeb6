package warlocktest_test

import (
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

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

func TestHoldPermitsAndHoldSharedFail(t *testing.T) {
	t.Parallel()
	test := new(fakeT)
	defer test.end()
	r := warlocktest.Start(test)
	r.HoldPermits(key, 2, 3)
	for want, call := range map[string]func(){
		`HoldPermits("invoice:42", 2, 3): the lock is held`: func() { r.HoldPermits(key, 2, 3) },
		`HoldShared("invoice:42"): the lock is held`:        func() { r.HoldShared(key) },
		`0, 3): the number of permits must be`:              func() { r.HoldPermits(key, 0, 3) },
		`4, 3): the number of permits must be`:              func() { r.HoldPermits(key, 4, 3) },
	} {
		if failure := test.failureOf(call); !strings.Contains(failure, want) {
			t.Errorf("the failure is %q, want %q", failure, want)
		}
	}
}

// While Redis is down, release returns within a second.
func TestReleaseWhileDown(t *testing.T) {
	withBoth(t, func(t *testing.T, r *warlocktest.Redis, _ ...warlock.Option) {
		releases := []func(){r.Hold("a"), r.HoldShared("b"), r.HoldPermits("c", 3, 3)}
		r.Down()
		for i, release := range releases {
			began := time.Now()
			release()
			if time.Since(began) > time.Second {
				t.Errorf("release %d took %v", i, time.Since(began))
			}
		}
	})
}
