package sim

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

func TestLateRelease(t *testing.T) {
	at := func(s time.Duration) checker.Instant { return checker.Instant(s * time.Second) }
	// A lease is unlocked at 10 s, and handed off to a LockAll that waits from 5 s to 20 s.
	// That call then releases it, which may take until 23 s.
	type run struct {
		holder, waiter, next checker.Op
		release              checker.Request
		seen                 checker.Instant // when Redis last had the lease
	}
	for name, c := range map[string]struct {
		change func(*run)
		late   bool
	}{
		"LockAll gives up": {func(*run) {}, false},
		"LockAll gets another ID": {func(r *run) {
			r.waiter.Granted = at(20)
			r.waiter.Refused = 0
		}, false},
		"it hands the lock off again": {func(r *run) {
			r.waiter.Refused = at(15)
			r.next = checker.Op{Multi: true, Called: at(12), Refused: at(20)}
		}, false},
		"the release is sent late": {func(r *run) {
			r.release.Sent = at(24)
			r.seen = at(24)
		}, true},
		"the release is slow":          {func(r *run) { r.seen++ }, true},
		"the unlock sent the release":  {func(r *run) { r.release.Sent = at(10) }, true},
		"only another ID is released":  {func(r *run) { r.release.ID = "other" }, true},
		"the lease is only renewed":    {func(r *run) { r.release.Script = checker.Renew }, true},
		"Lock waits":                   {func(r *run) { r.waiter.Multi = false }, true},
		"another process waits":        {func(r *run) { r.waiter.Process = 1 }, true},
		"LockAll waits for other keys": {func(r *run) { r.waiter.Key = 1 }, true},
		"LockAll is called later":      {func(r *run) { r.waiter.Called = at(11) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			r := &run{
				holder:  checker.Op{ID: "id", Called: at(1), Granted: at(2), UnlockCalled: at(10)},
				waiter:  checker.Op{Multi: true, Called: at(5), Refused: at(20)},
				release: checker.Request{ID: "id", Script: checker.Release, Sent: at(20)},
				seen:    at(23),
			}
			c.change(r)
			voteReturn := &checker.Request{ID: "id", Script: checker.Release, Sent: at(1)}
			w := &world{plan: &Plan{Stale: true}}
			w.lastSeen = map[string]checker.Instant{"id": r.seen}
			found := w.checkStale(&checker.History{
				Ops:      []*checker.Op{&r.holder, &r.waiter, &r.next},
				Requests: []*checker.Request{voteReturn, &r.release},
			})
			if late := len(found) > 0; late != c.late {
				t.Errorf("found %v, want a late release: %v", found, c.late)
			}
		})
	}
}
