// Package jitter is the library's source of random delays. A simulation can
// seed it to make a run reproducible.
package jitter

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// current is the seeded source, or nil to use the runtime's.
var current atomic.Pointer[source]

type source struct {
	mu   sync.Mutex // guards rand
	rand *rand.Rand
}

// Of returns a random duration in [0, d). It returns 0 if d is 0, which a
// coarse clock may report for a short interval.
func Of(d time.Duration) time.Duration {
	d = max(d, 1)
	s := current.Load()
	if s == nil {
		return rand.N(d)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Duration(s.rand.Int64N(int64(d)))
}

// Seed makes all later results depend only on r and the order of the calls.
// Seed(nil) restores the default.
func Seed(r *rand.Rand) {
	if r == nil {
		current.Store(nil)
		return
	}
	current.Store(&source{rand: r})
}
