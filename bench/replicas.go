package main

import (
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
		b.server, _ = redistest.StartReplicated(bed, mostReplicas)
		return b.contend(s, l, b.window)
	}
}
