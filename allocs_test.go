package warlock_test

import (
	"context"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The limits include the allocations of go-redis, and hold with and without inlining. The test
// needs a real server, because miniredis would allocate in this process.
func TestUncontendedAllocations(t *testing.T) {
	client := redistest.StartIfConfigured(t).Client()
	m := warlock.NewMutex(client, "lock:invoice:42", time.Hour)
	lock, unlock := m.Lock, m.Unlock
	if n := allocations(func() { lock(); unlock() }); n > 55 {
		t.Errorf("Lock and Unlock allocate %v times, want at most 55", n)
	}

	k := warlock.NewKeyed(client, "lock:account:", time.Hour)
	do := func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		if err := k.Do(ctx, "alice", func(context.Context) error { return nil }); err != nil {
			t.Fatal(err)
		}
	}
	if n := allocations(do); n > 100 {
		t.Errorf("Keyed.Do with a deadline allocates %v times, want at most 100", n)
	}
}

// allocations returns the lowest of several averages, to ignore requests that were retried
// because the machine stalled.
func allocations(f func()) float64 {
	n := testing.AllocsPerRun(50, f)
	for range 10 {
		n = min(n, testing.AllocsPerRun(50, f))
	}
	return n
}
