package conditions

import (
	"fmt"
	"slices"
	"time"
)

// A Cell is how one contender has fared in one row.
type Cell struct {
	// Of the calls that began during the trouble.
	Calls       int
	Served      float64       // the percentage that had the lock before its deadline
	Median, P90 time.Duration // of the waits of those
	GetTime     time.Duration // the mean for the program's own commands, whether or not they failed

	// Of the whole run.
	Overruns   int           // failed calls that returned over a second after their deadline
	LostLeases int           // of the locks that were held throughout
	FailedGets int           // the program's own commands
	Recovery   time.Duration // from the end of the trouble until the last call began that failed
}

// String returns the share, the waits and GetTime in ms, and whatever else is not 0.
func (c Cell) String() string {
	s := fmt.Sprintf("%.1f%% %d/%d get=%d",
		c.Served, c.Median.Milliseconds(), c.P90.Milliseconds(), c.GetTime.Milliseconds())
	add := func(name string, n int) {
		if n > 0 {
			s += fmt.Sprintf(" %s=%d", name, n)
		}
	}
	add("lost", c.LostLeases)
	add("overruns", c.Overruns)
	add("failed", c.FailedGets)
	if c.Recovery > 0 {
		s += fmt.Sprintf(" recovery=%.1fs", c.Recovery.Seconds())
	}
	return s
}

// A call has the times of one call. They are zero until it gets that far.
type call struct{ began, locked, returned time.Time }

// allowedOverrun is how long a call may take to clean up after its deadline.
const allowedOverrun = time.Second

func (c *call) isServed(deadline time.Duration) bool {
	return !c.locked.IsZero() && (deadline == 0 || c.locked.Sub(c.began) < deadline)
}

func (c *call) overran(deadline time.Duration) bool {
	return deadline > 0 && c.locked.IsZero() &&
		(c.returned.IsZero() || c.returned.Sub(c.began) > deadline+allowedOverrun)
}

// score returns the cell for a trouble that counts from begin to end, without the lost leases.
func (w *world) score(begin, end time.Time) Cell {
	w.mu.Lock()
	defer w.mu.Unlock()
	cell := Cell{
		FailedGets: int(w.failedGets.Load()), GetTime: w.getTime / time.Duration(max(w.gets, 1)),
	}
	var waits []time.Duration
	for _, c := range w.calls {
		if c.overran(w.Deadline) {
			cell.Overruns++
		}
		if !c.isServed(w.Deadline) {
			cell.Recovery = max(cell.Recovery, c.began.Sub(end))
		}
		if c.began.Before(begin) || !c.began.Before(end) {
			continue
		}
		cell.Calls++
		if c.isServed(w.Deadline) {
			waits = append(waits, c.locked.Sub(c.began))
		}
	}
	if len(waits) > 0 {
		slices.Sort(waits)
		cell.Served = 100 * float64(len(waits)) / float64(cell.Calls)
		cell.Median = waits[len(waits)/2]
		cell.P90 = waits[len(waits)*9/10]
	}
	return cell
}
