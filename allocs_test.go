package warlock_test

import (
	"context"
	"errors"
	"strings"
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
	if n := allocations(do); n > 85 {
		t.Errorf("Keyed.Do with a deadline allocates %v times, want at most 85", n)
	}

	ids := strings.Split("abcdefghijklmnopqrstuvwxyz", "")
	doAll := func() {
		err := k.DoAll(context.Background(), ids, func(context.Context) error { return nil })
		if err != nil {
			t.Fatal(err)
		}
	}
	if n := allocations(doAll) / float64(len(ids)); n > 45 {
		t.Errorf("DoAll allocates %v times for each ID, want at most 45", n)
	}
}

func TestRefusalAllocations(t *testing.T) {
	limits := map[string]float64{"TryAcquire": 50, "Mutex": 40, "own Mutex": 0, "own Keyed": 0}
	for name, try := range refusedTries(t) {
		if n := allocations(try); n > limits[name] {
			t.Errorf("%s: a refusal allocates %v times, want at most %v", name, n, limits[name])
		}
	}
}

// refusedTries returns functions that try a held lock, by name.
func refusedTries(tb testing.TB) map[string]func() {
	const key = "lock:invoice:42"
	s := redistest.StartIfConfigured(tb)
	client := s.Client()
	m, own := warlock.NewMutex(client, key, time.Hour), warlock.NewMutex(s.Client(), key, time.Hour)
	own.Lock()
	tb.Cleanup(own.Unlock)
	k := warlock.NewKeyed(client, "lock:account:", time.Hour)
	k.Lock("alice")
	tb.Cleanup(func() { k.Unlock("alice") })
	check := func(refused bool) {
		if !refused {
			tb.Error("a try was not refused")
		}
	}
	return map[string]func(){
		"Mutex":     func() { check(!m.TryLock()) },
		"own Mutex": func() { check(!own.TryLock()) },
		"own Keyed": func() { check(!k.TryLock("alice")) },
		"TryAcquire": func() {
			_, err := warlock.TryAcquire(context.Background(), client, key, time.Hour)
			check(errors.Is(err, warlock.ErrNotAcquired))
		},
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
