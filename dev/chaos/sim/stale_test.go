package sim

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// A lease is unlocked at 10 s, while another call waits for its key from 5 s to 20 s.
func TestLateRelease(t *testing.T) {
	at := func(seconds time.Duration) checker.Instant { return checker.Instant(seconds * time.Second) }
	for name, c := range map[string]struct {
		change     func(waiter *checker.Op)
		sent, seen time.Duration // when the release was sent, and when Redis last had the lease
		late       bool
	}{
		"LockAll gives it back":     {sent: 20, seen: 23},
		"that release is slow":      {sent: 20, seen: 24, late: true},
		"that release is sent late": {sent: 24, seen: 24, late: true},
		"there was no hand-off":     {sent: 10, seen: 14, late: true},
		"Lock waits": {
			change: func(o *checker.Op) { o.Multi = false }, sent: 20, seen: 20, late: true,
		},
		"LockAll waits in another process": {
			change: func(o *checker.Op) { o.Process = 1 }, sent: 20, seen: 20, late: true,
		},
		"LockAll waits for other keys": {
			change: func(o *checker.Op) { o.Key = 1 }, sent: 20, seen: 20, late: true,
		},
		"LockAll is called later": {
			change: func(o *checker.Op) { o.Called = at(11) }, sent: 20, seen: 20, late: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			holder := &checker.Op{ID: "id", Called: at(1), Granted: at(2), UnlockCalled: at(10)}
			waiter := &checker.Op{Multi: true, Called: at(5), Refused: at(20)}
			if c.change != nil {
				c.change(waiter)
			}
			w := &world{plan: &Plan{Stale: true}, lastSeen: map[string]checker.Instant{"id": at(c.seen)}}
			found := w.checkStale(&checker.History{
				Ops:      []*checker.Op{holder, waiter},
				Requests: []*checker.Request{{ID: "id", Script: checker.Release, Sent: at(c.sent)}},
			})
			if late := len(found) > 0; late != c.late {
				t.Errorf("found %v, want a late release: %v", found, c.late)
			}
		})
	}
}
