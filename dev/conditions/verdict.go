package main

import (
	"fmt"
	"time"

	"github.com/warlock-go/warlock/internal/test/conditions"
)

// What promises 16 and 17 ask of a cell.
const (
	shareOfBest     = 0.85 // of the calls that the best other contender serves
	shareSlack      = 1    // in percent of all calls, for rows in which nobody serves many
	shareOfCapacity = 0.8
	maxRecovery     = 3 * time.Second

	// A mean can hide a collapse, so the worst run must serve this share of any other's worst. That
	// does not apply to a burst, which one late reply can fail whole.
	shareOfWorst = 0.5

	// The median wait may be this many times that of the release that serves the most calls, plus
	// waitSlack. One that serves fewer may look quick only because its slow calls have failed.
	waitFactor = 2
	waitSlack  = 10 * time.Millisecond

	// The program may have this many more failed commands than with the worst release, or without
	// locks. A release can do better than that, because its dials fill the pool.
	getSlack = 3

	// Locks may slow the program's commands to serve more calls. But beyond slowGet, those may take
	// only getFactor times as long as with the release that serves the most.
	slowGet   = time.Second
	getFactor = 1.5

	// A release that does not recover fails most commands, and would excuse any number. So its count
	// is divided by this.
	collapseDivisor = 8
)

// A result is a contender's cell.
type result struct {
	conditions.Cell
	name  string
	worst float64 // the least share that it has served in any run
}

// combine returns the mean of a contender's cells, but the worst of what must hold in every run.
func combine(name string, cells []conditions.Cell) result {
	all := result{name: name, worst: 100}
	serving := 0 // the others have no waits
	for _, c := range cells {
		all.Served += c.Served / float64(len(cells))
		all.worst = min(all.worst, c.Served)
		all.Median += c.Median
		all.P99 += c.P99
		all.GetTime += c.GetTime / time.Duration(len(cells))
		all.FailedGets = max(all.FailedGets, c.FailedGets)
		all.LostLeases = max(all.LostLeases, c.LostLeases)
		all.Overruns = max(all.Overruns, c.Overruns)
		all.Recovery = max(all.Recovery, c.Recovery)
		if c.Served > 0 {
			serving++
		}
	}
	all.Median /= time.Duration(max(serving, 1))
	all.P99 /= time.Duration(max(serving, 1))
	return all
}

// judge returns the ways in which c falls short in row r, given the cells of the others.
func judge(r conditions.Row, c result, others []result) (faults []string) {
	fault := func(format string, args ...any) {
		faults = append(faults, fmt.Sprintf(format, args...))
	}
	if c.LostLeases > 0 {
		fault("loses %d leases", c.LostLeases)
	}
	if c.Overruns > 0 {
		fault("%d calls ignore their deadline", c.Overruns)
	}
	if c.Recovery > maxRecovery {
		fault("takes %.1f s to recover", c.Recovery.Seconds())
	}
	best, bestRelease, mostGets := compare(others)
	steady := steadiest(others)
	if bestRelease.name != "" && c.FailedGets > mostGets+getSlack {
		fault("fails %d of the program's commands, of %d allowed", c.FailedGets, mostGets+getSlack)
	}
	if bestRelease.name != "" && c.GetTime > slowGet &&
		c.GetTime.Seconds() > getFactor*bestRelease.GetTime.Seconds() {
		fault("slows the program's commands to %d ms, and %s to %d ms",
			c.GetTime.Milliseconds(), bestRelease.name, bestRelease.GetTime.Milliseconds())
	}
	switch {
	case r.Goal == conditions.StayBusy && c.Served < shareOfCapacity*r.Capacity():
		fault("serves %.0f%% of the calls, of a capacity of %.0f%%", c.Served, r.Capacity())
	case r.Goal == conditions.Recover:
	case r.Load.Burst == 0 && c.worst < shareOfWorst*steady.worst-shareSlack:
		fault("serves %.0f%% in its worst run, and %s %.0f%%", c.worst, steady.name, steady.worst)
	case r.Goal != conditions.KeepUp:
	case c.Served < min(shareOfBest*best.Served, best.Served-shareSlack):
		fault("serves %.0f%% of the calls, and %s %.0f%%", c.Served, best.name, best.Served)
	case bestRelease.Served >= shareOfBest*c.Served && bestRelease.Served > 0 &&
		c.Median > waitFactor*bestRelease.Median+waitSlack:
		fault("waits %d ms, and %s %d ms",
			c.Median.Milliseconds(), bestRelease.name, bestRelease.Median.Milliseconds())
	}
	return faults
}

// steadiest returns the result whose worst run serves the most calls.
func steadiest(results []result) (steady result) {
	for _, r := range results {
		if r.name != none && r.worst > steady.worst {
			steady = r
		}
	}
	return steady
}

// compare returns the result that serves the most calls, the same among the releases, and the most
// commands of the program that fail with a release or without locks.
func compare(results []result) (best, bestRelease result, mostGets int) {
	for _, r := range results {
		switch {
		case r.name == plain:
		case r.Recovery > maxRecovery:
			mostGets = max(mostGets, r.FailedGets/collapseDivisor)
		default:
			mostGets = max(mostGets, r.FailedGets)
		}
		if r.name == none {
			continue
		}
		if r.isBetter(best) {
			best = r
		}
		if r.name != plain && r.isBetter(bestRelease) {
			bestRelease = r
		}
	}
	return best, bestRelease, mostGets
}

func (r result) isBetter(other result) bool {
	return other.name == "" || r.Served > other.Served ||
		r.Served == other.Served && r.Median < other.Median
}
