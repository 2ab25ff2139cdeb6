package sim

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/dev/chaos/drive"
)

func at(s time.Duration) checker.Instant { return checker.Instant(s * time.Second) }

func TestLostLease(t *testing.T) {
	// A lease with a TTL of 9 s expires at 20 s. Both pools of process 0 were full at 17 s.
	type run struct {
		holder checker.Op
		full   shortage
		err    error // of the unlock
	}
	for name, c := range map[string]struct {
		change       func(*run)
		lost, failed bool // whether the loss and the unlock are reported
	}{
		"both pools are full":        {func(*run) {}, false, false},
		"one pool is full":           {func(r *run) { r.full.pools = 1 }, true, true},
		"they are full earlier":      {func(r *run) { r.full.at-- }, true, true},
		"they are full later":        {func(r *run) { r.full.at = at(20) }, true, true},
		"another process holds":      {func(r *run) { r.holder.Process = 1 }, true, true},
		"the lease is taken":         {func(r *run) { r.holder.Taken = true }, true, true},
		"it ends before it expires":  {func(r *run) { r.holder.Lost-- }, true, true},
		"the unlock fails otherwise": {func(r *run) { r.err = warlock.ErrUnavailable }, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			r := &run{
				holder: checker.Op{Checked: checker.LeaseCheck{Deadline: at(20)}, Lost: at(20)},
				full:   shortage{at: at(17), pools: bothPools},
				err:    warlock.ErrLeaseLost,
			}
			c.change(r)
			w := &world{plan: &Plan{Stale: true, TTL: 9 * time.Second}}
			w.shortages = map[int][]shortage{0: {r.full}}
			found := w.checkStale(&checker.History{Ops: []*checker.Op{&r.holder}})
			if lost := len(found) > 0; lost != c.lost {
				t.Errorf("found %v, want a lost lease: %v", found, c.lost)
			}
			a := &attempt{Attempt: drive.Attempt{Op: &r.holder}, process: &process{world: w}}
			a.Unlocked = a.Lost
			a.checkUnlockError(r.err)
			if failed := a.Problem != ""; failed != c.failed {
				t.Errorf("found %q, want a failed unlock: %v", a.Problem, c.failed)
			}
		})
	}
}

func TestLateRelease(t *testing.T) {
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
