package warlocktest

import (
	"maps"
	"slices"
	"sync"
	"testing/synctest"
	"time"
)

// waiterTimeout is how long WaitForWaiters waits.
const waiterTimeout = 30 * time.Second

// WaitForWaiters blocks until at least n calls are waiting for the lock key. Call
// it after starting the code under test in a goroutine and before [Redis.Advance],
// which could otherwise run before the wait begins. When it returns, the
// [warlock.WithMaxWait] and [warlock.WithRetry] timers of those calls are running.
//
// It counts calls on every lock that uses r's clock or one of its clients, whether
// they are queued in Redis, queued behind another goroutine, or waiting out an
// outage. For a [warlock.Keyed], key is the prefix plus the ID.
//
// WaitForWaiters fails the test after 30 seconds. With [Start], that is real time
// and the clock does not move. In a bubble, it is the bubble's time.
func (r *Redis) WaitForWaiters(key string, n int) {
	r.t.Helper()
	timeout := time.After(waiterTimeout)
	for c, changed := r.waiters.get(key); c.waiting < n; c, changed = r.waiters.get(key) {
		select {
		case <-changed:
		case <-timeout:
			r.t.Fatalf("warlocktest: WaitForWaiters(%q, %d): %d waiting after %v: check the key, "+
				"that the lock is held, and that the call has not already given up",
				key, n, c.waiting, waiterTimeout)
		}
	}
	if r.clock == nil {
		synctest.Wait()
	} else {
		r.waitIdle()
	}
}

// waiters counts the waiting calls per key. It is safe for concurrent use.
type waiters struct {
	mu      sync.Mutex
	counts  map[string]int
	ended   map[string]int // waits that have ended since resetEnded, for the keys that it returned
	changed chan struct{}  // closed on the next change; nil if nobody is watching
}

func (w *waiters) add(key string, delta int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.counts == nil {
		w.counts = make(map[string]int)
	}
	w.counts[key] += delta
	if w.counts[key] == 0 {
		delete(w.counts, key)
	}
	if _, ok := w.ended[key]; ok && delta < 0 {
		w.ended[key]++
	}
	if w.changed != nil {
		close(w.changed)
		w.changed = nil
	}
}

// resetEnded zeroes the counts of ended waits and returns the keys that have
// waiters.
func (w *waiters) resetEnded() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended = make(map[string]int)
	for key := range w.counts {
		w.ended[key] = 0
	}
	return slices.Collect(maps.Keys(w.counts))
}

type waitCount struct{ waiting, ended int }

// get returns the counts for key, and a channel that is closed when they may have changed.
func (w *waiters) get(key string) (count waitCount, changed <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.changed == nil {
		w.changed = make(chan struct{})
	}
	return waitCount{w.counts[key], w.ended[key]}, w.changed
}
