package main

import (
	"context"
	"fmt"
	"io"

	"github.com/warlock-go/warlock/dev/chaos/sim"
)

// runSimulation searches seeds of the simulation for violations.
func runSimulation(ctx context.Context, o options, self string, stdout, stderr io.Writer) error {
	if o.adversary && o.seed < sim.FirstAdversary {
		o.seed += sim.FirstAdversary
	}
	if o.stale && o.seed < sim.FirstStale {
		o.seed += sim.FirstStale
	}
	fmt.Fprintf(stdout, "simulation from seed %d, %v\n", o.seed, o.duration)
	bar := newBar("simulation", o.duration, stderr)
	search := &sim.Search{
		Program: self, From: o.seed, For: o.duration, Again: 50, Failures: 5, Shrinks: 1,
		Quorums: o.quorums, Permits: o.permits, Acquire: o.acquire, Crowds: o.crowds,
		Progress: func(t *sim.Totals) {
			bar.show(fmt.Sprintf("%d runs, %d ops, %d failed",
				t.Runs, t.Ops, len(t.Failed)), t.Grants)
		},
	}
	total, err := search.Run(ctx)
	bar.end()
	total.Print(stdout)
	if err != nil {
		return err
	}
	return total.Err()
}
