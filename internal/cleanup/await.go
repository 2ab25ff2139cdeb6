package cleanup

import (
	"sync/atomic"
	"time"
)

// A call that fails waits for its ID to be removed from Redis, so that a process that exits right
// afterwards leaves nothing behind. These bound that wait, in real time.
const (
	MinWait = 100 * time.Millisecond // without a sign of life from a nearby Redis
	MaxWait = 500 * time.Millisecond // in all

	waitRoundTrips = 4 // to connect, and send a release
)

// Await waits for done to be closed, for at most limit, and reports whether it was. The request in
// question may be one of thousands, so it waits for as long as Redis answers any of them. It gives
// up if progress stays unchanged for MinWait or waitRoundTrips, whichever is longer.
func Await(
	done <-chan struct{}, progress *atomic.Int64, latency func() time.Duration, limit time.Duration,
) bool {
	for left := limit; ; {
		before := progress.Load()
		timeout := min(left, max(MinWait, waitRoundTrips*latency()))
		select {
		case <-done:
			return true
		case <-time.After(timeout):
		}
		left -= timeout
		if left == 0 || progress.Load() == before {
			return false
		}
	}
}
