package board

import (
	"time"

	"github.com/warlock-go/warlock"
)

// A reading is the result of Inspect. Redis read the lock at some time between sent and
// received.
type reading struct {
	status         warlock.Status
	err            error
	sent, received time.Time
}

// An arrival is when a lock's first waiter joined the queue, on the local clock.
//
// Redis reports wait times as of the moment it read each lock, and that moment
// varies by more than the gaps between arrivals in a burst. The arrival is
// therefore estimated once and kept; a new estimate per poll would shuffle rows.
type arrival struct {
	id string
	at time.Time
}

// arrivalTolerance is how far a reading may contradict a stored arrival before it
// is replaced, as after a slow first reply or a clock jump.
const arrivalTolerance = 500 * time.Millisecond

// update returns a if it is consistent with r, and a new estimate otherwise.
func (a arrival) update(r reading) arrival {
	w := r.status.Waiting[0]
	earliest, latest := r.sent.Add(-w.For), r.received.Add(-w.For)
	if a.id != w.ID ||
		earliest.Sub(a.at) > arrivalTolerance || a.at.Sub(latest) > arrivalTolerance {
		return arrival{w.ID, latest}
	}
	return a
}

// alignWaits adjusts the wait times in readings to now, so that they are
// comparable across locks.
func (b *Board) alignWaits(readings []reading, now time.Time) {
	arrivals := make(map[string]arrival, len(b.arrivals))
	for _, r := range readings {
		key, waiting := r.status.Key, r.status.Waiting
		if len(waiting) == 0 {
			continue
		}
		arrivals[key] = b.arrivals[key].update(r)
		shift := now.Sub(arrivals[key].at) - waiting[0].For
		for i := range waiting {
			waiting[i].For = max(waiting[i].For+shift, 0)
		}
	}
	b.arrivals = arrivals
}
