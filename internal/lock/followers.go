package lock

import (
	"sync/atomic"
	"time"
)

// The readers at a gate wait in one place in the Redis queue, because thousands of places would
// saturate the server. But each needs a grant of its own. So when the first reader gets the grant
// of that place, the others follow it: they send requests with its position. Those are ahead of
// every writer that has queued since, and are granted on arrival.
//
// A quick first reader could release the lock before they arrive, and a writer would pass them
// all. So its release waits for their replies. Only the order depends on that, so it gives up if
// the replies stop.

// followers are the requests that follow one grant.
type followers struct {
	position int64         // in the Redis queue
	left     int           // how many have yet to end; guarded by the gate's mutex
	ended    atomic.Int64  // how many were answered, have failed or were canceled
	done     chan struct{} // closed when none is left
}

// sendFollowersLocked starts the requests of the readers that have waited in the place of first.
func (g *gate) sendFollowersLocked(first *permit) {
	f := &followers{position: first.poller.position, done: make(chan struct{})}
	g.requestForWaitersLocked(f)
	if f.left > 0 {
		first.grant().followers = f
	}
}

func (f *followers) remove() {
	f.ended.Add(1)
	f.left--
	if f.left == 0 {
		close(f.done)
	}
}

// awaitFollowers waits for g's followers, if any, for at most limit. It returns how long that took.
func (g *grant) awaitFollowers(limit time.Duration) time.Duration {
	f := g.followers
	if f == nil {
		return 0
	}
	start := time.Now()
	g.lock.awaitWithProgress(f.done, &f.ended, min(limit, maxCleanupTimeout))
	return time.Since(start)
}
