// Package jitter is the library's source of random delays. Tests and the
// simulation seed it to make a run reproducible.
package jitter

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

var (
	seeded atomic.Pointer[rand.Rand] // nil to use the runtime's source
	mu     sync.Mutex                // held while seeded is used
)

// Of returns a random duration in [0, d). It returns 0 if d is 0, which a
// coarse clock may report for a short interval.
func Of(d time.Duration) time.Duration {
	d = max(d, 1)
	r := seeded.Load()
	if r == nil {
		return rand.N(d)
	}
	mu.Lock()
	defer mu.Unlock()
	return time.Duration(r.Int64N(int64(d)))
}

// Seed makes all later results depend only on r and the order of the calls.
// Seed(nil) restores the default.
func Seed(r *rand.Rand) { seeded.Store(r) }
