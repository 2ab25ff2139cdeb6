package systemtest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests a lock changes its master while processes wait. The new master has none of their
// subscriptions.

// serveAfterSlotMove is a subtest of TestOnACluster.
func (d deployment) serveAfterSlotMove(t *testing.T) {
	d.serveWaitersAfter(t, func(from *redistest.Server) {
		redistest.MoveSlot(t, from, d.otherThan(from), movingKey, func() {})
	})
}

func TestWaitersAreServedAfterAClusterFailover(t *testing.T) {
	t.Parallel()
	d := twoMasters(t)
	replica := redistest.StartNode(t, "--cluster-node-timeout", "3600000")
	d.serveWaitersAfter(t, func(master *redistest.Server) {
		redistest.FailOver(t, master, d.otherThan(master), replica)
	})
}

// serveWaitersAfter has processes wait for a lock, and calls move with its master. After the unlock
// they must all get their turn. Their clocks stand still, so none of them polls.
func (d deployment) serveWaitersAfter(t *testing.T, move func(master *redistest.Server)) {
	const processes = 6
	newMutex := func() *warlock.Mutex {
		clock := warlock.WithClock(clockwork.NewFakeClock())
		return warlock.NewMutex(d.client(t), movingKey, locktest.LongTTL, clock)
	}
	holder := newMutex()
	locktest.Lock(t, holder)
	master := d.masters[0]
	if len(movingKeys(master)) == 0 {
		master = d.otherThan(master)
	}
	served := make(chan error, processes)
	for range processes {
		m := newMutex()
		go func() { served <- m.Do(t.Context(), func(context.Context) error { return nil }) }()
	}
	redistest.Eventually(t, func() bool {
		records := master.Admin.HVals(t.Context(), movingKey+":warlock:waiters").Val()
		return strings.Count(fmt.Sprint(records), " 1 w") == processes
	}, "the master has seen every waiter's subscription")
	move(master)
	locktest.Unlock(t, holder)
	for range processes {
		must(t, locktest.Wait(t, served, "the next waiter is served"))
	}
}

func (d deployment) otherThan(master *redistest.Server) *redistest.Server {
	return d.masters[1-slices.Index(d.masters, master)]
}
