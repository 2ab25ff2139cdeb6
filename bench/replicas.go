package main

import (
	"context"
	"net"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The cases of this file run on a master with two replicas on the same machine.

// mostReplicas is how many replicas the master has.
const mostReplicas = 2

// durable are warlock without WithReplicas, and with one and two replicas.
var durable = []system{
	systems[0],
	{name: "warlock, 1 replica", connect: connectWarlock(warlock.WithReplicas(1)), endless: true},
	{name: "warlock, 2 replicas", connect: connectWarlock(warlock.WithReplicas(2)), endless: true},
}

// durableKeyed are a Keyed without WithReplicas, and with one replica.
var durableKeyed = []system{
	keyed,
	{name: "warlock, Keyed, 1 replica", connect: connectKeyed(warlock.WithReplicas(1)), endless: true},
}

// replicated adds the cases in which replicas have each lock.
func (p *planner) replicated() {
	p.turns(replicated, p.rounds, durable, p.onReplicas(load{1, 1, 1}))
	p.turns(replicatedKeys, p.rounds, durableKeyed, p.onReplicas(load{1, hot, hot}))
}

// onReplicas returns a run of a system under l, on a master with replicas of its own.
func (p *planner) onReplicas(l load) func(system) (measurement, error) {
	return func(s system) (measurement, error) {
		bed := new(redistest.Testbed)
		defer bed.Stop()
		b := *p.bench
		b.server = startReplicas(bed)
		return b.contend(s, l, b.window)
	}
}

// startReplicas starts a master and its replicas. It returns the master when
// all replicas acknowledge its writes.
func startReplicas(tb redistest.TB) *redistest.Server {
	master := redistest.Start(tb, "--repl-diskless-sync-delay", "0")
	host, port, _ := net.SplitHostPort(master.Addr) // it has both
	for range mostReplicas {
		redistest.Start(tb, "--replicaof", host, port)
	}
	// Before it has a replica, a master does not count what is written. A WAIT for such a
	// write succeeds although the replica may get no later one for a second.
	redistest.Eventually(tb, func() bool {
		return master.Do("WAIT", mostReplicas, 100) == int64(mostReplicas)
	}, "the replicas are connected")
	ctx := context.Background()
	redistest.Eventually(tb, func() bool {
		pipe := master.Admin.Pipeline() // on one connection
		pipe.Set(ctx, "probe", 1, time.Second)
		acknowledged := pipe.Do(ctx, "WAIT", mostReplicas, 100)
		if _, err := pipe.Exec(ctx); err != nil {
			tb.Fatalf("the replicas do not come into step: %v", err)
		}
		return acknowledged.Val() == int64(mostReplicas)
	}, "the replicas come into step")
	return master
}
