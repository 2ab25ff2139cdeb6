package lock

import (
	"testing"
	"time"
)

// A waiter may give up before the goroutine that sends its request has started. It must
// then wait for the request's cleanup, as if the request were in flight.
func TestUnsentRequestIsNotStale(t *testing.T) {
	l, w := &Lock{cfg: &config{ttl: time.Second}}, &waiter{mode: Write}
	l.state.onEnqueue(w, nil)
	if l.cleanupChanLocked(unneeded, l.abandonStaleLocked(l.state.onGiveUp(w, nil))) == nil {
		t.Error("the waiter has no cleanup to wait for")
	}
}
