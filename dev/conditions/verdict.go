package main

import (
	"fmt"
	"time"

	"github.com/warlock-go/warlock/internal/test/conditions"
)

// What the first contender must achieve.
const (
	maxRecovery = 3 * time.Second

	// An overload by up to maxProcesses serves this share of the server's capacity.
	shareOfCapacity = 0.6
	maxProcesses    = 10

	// Any other row serves at most this many percentage points less than with redislock.
	maxGap = 30

	// Over all rows, compared with redislock.
	minServedFactor = 1.25
	maxFailedFactor = 0.5
)

// combine returns the mean of a contender's cells, but the worst of what must hold in every run.
func combine(cells []conditions.Cell) (all conditions.Cell) {
	serving := 0 // the others have no waits
	for _, c := range cells {
		all.Served += c.Served / float64(len(cells))
		all.Median += c.Median
		all.P90 += c.P90
		all.GetTime += c.GetTime / time.Duration(len(cells))
		all.FailedGets += c.FailedGets
		all.LostLeases = max(all.LostLeases, c.LostLeases)
		all.Overruns = max(all.Overruns, c.Overruns)
		all.Recovery = max(all.Recovery, c.Recovery)
		if c.Served > 0 {
			serving++
		}
	}
	all.FailedGets /= max(len(cells), 1)
	all.Median /= time.Duration(max(serving, 1))
	all.P90 /= time.Duration(max(serving, 1))
	return all
}

// judge returns the ways in which c falls short in row r. yardstick is the cell of redislock, or
// zero if that has not run.
func judge(r conditions.Row, c, yardstick conditions.Cell) (faults []string) {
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
	switch isOverload := r.Capacity() < 100 && r.Load.Processes <= maxProcesses; {
	case isOverload && c.Served < shareOfCapacity*r.Capacity():
		fault("serves %.0f%% of the calls, of a capacity of %.0f%%", c.Served, r.Capacity())
	case !isOverload && c.Served < yardstick.Served-maxGap:
		fault("serves %.0f%% of the calls, and %s %.0f%%", c.Served, plain, yardstick.Served)
	}
	return faults
}

// A total is how a contender has fared in several rows, each of which has the same weight.
type total struct {
	rows       int
	served     float64 // the sum of the percentages
	failedGets int
}

func (t total) plus(c conditions.Cell) total {
	t.rows++
	t.served += c.Served
	t.failedGets += c.FailedGets
	return t
}

func (t total) String() string {
	return fmt.Sprintf("%.1f%% failed=%d", t.served/float64(t.rows), t.failedGets)
}

// judgeTotal returns the ways in which t falls short of redislock's total for the whole table.
func judgeTotal(t, yardstick total) (faults []string) {
	if t.served < minServedFactor*yardstick.served {
		faults = append(faults,
			fmt.Sprintf("serves %.2f times as many calls as %s", t.served/yardstick.served, plain))
	}
	if float64(t.failedGets) > maxFailedFactor*float64(yardstick.failedGets) {
		faults = append(faults, fmt.Sprintf("fails %d of the program's commands, and %s %d",
			t.failedGets, plain, yardstick.failedGets))
	}
	return faults
}
