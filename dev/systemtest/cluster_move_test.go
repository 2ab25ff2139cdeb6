package systemtest

import (
	"context"
	"fmt"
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
		to := d.masters[0]
		if to == from {
			to = d.masters[1]
		}
		redistest.MoveSlot(t, from, to, movingKey, func() {})
	})
}

func TestWaitersAreServedAfterAClusterFailover(t *testing.T) {
	t.Parallel()
	d := twoMasters(t)
	replica := redistest.StartNode(t, "--cluster-node-timeout", "3600000")
	d.serveWaitersAfter(t, func(master *redistest.Server) {
		id := fmt.Sprint(replica.Do("CLUSTER", "MYID"))
		for _, s := range d.masters {
			redistest.Meet(t, replica, s)
			redistest.Meet(t, s, replica)
		}
		master.Do("CONFIG", "SET", "repl-diskless-sync-delay", 0)
		replica.Do("CLUSTER", "REPLICATE", master.Do("CLUSTER", "MYID"))
		master.AwaitReplicas(1)
		for _, s := range d.masters { // the voters must know whose replica it is
			redistest.Eventually(t, func() bool {
				replicas := s.Do("CLUSTER", "REPLICAS", master.Do("CLUSTER", "MYID"))
				return strings.Contains(fmt.Sprint(replicas), id)
			}, "the masters know the replica")
		}
		replica.Do("CLUSTER", "FAILOVER")
		redistest.Eventually(t, func() bool { return master.Info("role") == "slave" }, "it is demoted")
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
		master = d.masters[1]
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
