package warlocktest_test

import (
	"context"
	"strings"
	"testing"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// Advance must not silently give a second holder the lock of code that lacks WithClock.
func TestAdvanceRefusesToExpireARealClockLock(t *testing.T) {
	fake := new(fakeT)
	defer fake.end()
	r := warlocktest.Start(fake)
	const day = 8640 * ttl // never renewed during the test
	m := warlock.NewMutex(r.Client(), key, day)
	advance := func() { r.Advance(day / 2) }
	m.Lock()
	if failure := fake.failureOf(advance); failure != "" {
		t.Errorf("the lock has not expired yet, but: %s", failure)
	}
	failure := fake.failureOf(advance)
	if !strings.Contains(failure, key) || !strings.Contains(failure, "WithClock(r.Clock())") {
		t.Errorf("Advance failed with %q, want the key and advice", failure)
	}
	if warlock.NewMutex(r.Client(), key, ttl).TryLock() {
		t.Error("the lock has two holders")
	}
	m.Unlock()

	// A lock that is left to expire needs no clock.
	_, err := warlock.Acquire(context.Background(), r.Client(), key, ttl, warlock.WithoutRenewal())
	if failure := fake.failureOf(advance); err != nil || failure != "" {
		t.Errorf("after the unlock: %v, %s", err, failure)
	}
}
