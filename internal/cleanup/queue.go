package cleanup

import (
	"container/heap"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// ReleaseQueue are the releases that a client owes its servers: of IDs that may have a
// lock, or a place in a queue, for nobody. They are tried until the server has
// answered or the ID can have nothing any more. All times are real: they concern
// a server.
//
// Few are tried at a time at each server. If one fails, all wait for the same
// pause. So an outage costs little, however many calls have given up. A server
// that does not answer holds up no release at another.
//
// The zero value has none. The methods may be called concurrently.
type ReleaseQueue struct {
	Orphans Orphans // the IDs whose release is pending, as far as their locks record them

	mu    sync.Mutex // guards the following
	owed  int        // how many there are
	later debtHeap   // that are not due yet
	due   map[*redis.Client]*dues
	swept time.Time   // when those that are due were last searched for expired ones
	ended []func()    // tell of debts that have ended
	alarm *time.Timer // calls wake; nil: it was never set
}

// Dues are the debts that are due at one server.
type dues struct {
	payers  int             // the goroutines that try one each
	fresh   []debt          // were not tried yet. The last comes first: older ones may always fail
	failed  []debt          // were tried. The first comes first, when none is fresh
	pauses  backoff.Backoff // begin anew when a try is answered
	until   time.Time       // when the pause ends
	trouble error           // of the last try that failed
}

type debt struct {
	release *protocol.Release
	server  *redis.Client // that the release goes to; nil: not known
	from    time.Time     // not before
	ends    time.Time     // what the ID has expires by then
	over    func(error)
	retried func() // see AddAndFollow
	denied  bool   // over was called with a denial
}

const (
	mostDebts  = 1 << 16 // what goes beyond that expires
	mostPayers = 8       // of a server
	longestTry = 3 * time.Second
	sweepEvery = backoff.Max
)

var (
	errManyDebts = errors.New("too many pending releases: this lock will expire instead")
	errNotTried  = errors.New("the release timed out")
)

// Add has r tried, after a time, until that is answered, or the ID can have
// nothing any more because lasts have passed. Then it calls over with the last
// error, on another goroutine. over must not block.
//
// If the release is [protocol.IsPermanentDenial], over is called at once, and the retries go on.
func (d *ReleaseQueue) Add(r *protocol.Release, after, lasts time.Duration, over func(error)) {
	d.AddAndFollow(r, after, lasts, over, func() {})
}

// AddAndFollow is Owe. If over was called early with a denial, it also calls retried when
// the retries have ended and over has returned. retried must not block.
func (d *ReleaseQueue) AddAndFollow(
	r *protocol.Release, after, lasts time.Duration, over func(error), retried func(),
) {
	from := time.Now().Add(after)
	x := debt{
		release: r, server: r.Server(), from: from, ends: from.Add(lasts),
		over: over, retried: retried,
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.owed++; d.owed > mostDebts {
		d.endLocked(x, errManyDebts)
	} else {
		heap.Push(&d.later, x)
	}
	d.goOnLocked()
}

// endLocked ends a debt. goOnLocked then tells of it.
func (d *ReleaseQueue) endLocked(x debt, err error) {
	d.owed--
	d.ended = append(d.ended, func() { x.over(err) })
}

// reportDenialLocked has the first denial of x reported, and returns the debt that remains.
func (d *ReleaseQueue) reportDenialLocked(x debt, err error) debt {
	over, retried, reported := x.over, x.retried, make(chan struct{})
	d.ended = append(d.ended, func() {
		defer close(reported)
		over(err)
	})
	x.denied = true
	x.over = func(error) {
		<-reported
		retried()
	}
	return x
}

// goOnLocked does what is to be done now, and sets the alarm for the rest.
func (d *ReleaseQueue) goOnLocked() {
	now := time.Now()
	d.fallDueLocked(now)
	if now.Sub(d.swept) >= sweepEvery {
		d.swept = now
		d.sweepLocked(now)
	}
	var next time.Time // when there is more to do
	if len(d.later) > 0 {
		next = d.later[0].from
	}
	for server, at := range d.due {
		d.payLocked(at, now)
		if len(at.fresh)+len(at.failed) > 0 {
			next = earlier(next, d.swept.Add(sweepEvery))
			if at.payers == 0 {
				next = earlier(next, at.until)
			}
		} else if at.payers == 0 {
			delete(d.due, server)
		}
	}
	d.setAlarmLocked(next, now)
	if ended := d.ended; len(ended) > 0 {
		d.ended = nil
		go func() { // over may need a mutex that the caller holds
			for _, tell := range ended {
				tell()
			}
		}()
	}
}

// earlier returns the earlier of two times, of which the first may be zero.
func earlier(t, u time.Time) time.Time {
	if t.IsZero() || u.Before(t) {
		return u
	}
	return t
}

// setAlarmLocked has wake called at next, unless that is zero.
func (d *ReleaseQueue) setAlarmLocked(next, now time.Time) {
	switch {
	case next.IsZero():
		if d.alarm != nil {
			d.alarm.Stop()
		}
	case d.alarm == nil:
		d.alarm = time.AfterFunc(next.Sub(now), d.wake)
	default:
		d.alarm.Reset(next.Sub(now))
	}
}

func (d *ReleaseQueue) wake() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.goOnLocked()
}

// fallDueLocked has the debts wait at their servers that are due by now.
func (d *ReleaseQueue) fallDueLocked(now time.Time) {
	for len(d.later) > 0 && !d.later[0].from.After(now) {
		x := heap.Pop(&d.later).(debt)
		at := d.due[x.server]
		if at == nil {
			if d.due == nil {
				d.due = make(map[*redis.Client]*dues)
			}
			at = new(dues)
			d.due[x.server] = at
		}
		at.fresh = append(at.fresh, x)
	}
}

// sweepLocked ends the debts that have expired while they waited for a try.
func (d *ReleaseQueue) sweepLocked(now time.Time) {
	for _, at := range d.due {
		expired := func(x debt) bool {
			if now.Before(x.ends) {
				return false
			}
			d.expireLocked(at, x)
			return true
		}
		at.fresh = slices.DeleteFunc(at.fresh, expired)
		at.failed = slices.DeleteFunc(at.failed, expired)
	}
}

// expireLocked ends a debt that has expired before its next try.
func (d *ReleaseQueue) expireLocked(at *dues, x debt) {
	err := at.trouble
	if err == nil {
		err = errNotTried
	}
	d.endLocked(x, err)
}

// payLocked has a few debts tried at a server, unless it is time for a pause.
func (d *ReleaseQueue) payLocked(at *dues, now time.Time) {
	for at.payers < mostPayers && !now.Before(at.until) {
		x, ok := at.take()
		switch {
		case !ok:
			return
		case now.Before(x.ends):
			at.payers++
			go send.Call(x.pay, func(err error) { d.tried(at, x, err) })
		default:
			d.expireLocked(at, x)
		}
	}
}

// take returns the debt that is to be tried next, if there is one.
func (at *dues) take() (x debt, ok bool) {
	if last := len(at.fresh) - 1; last >= 0 {
		x, at.fresh = at.fresh[last], at.fresh[:last]
		return x, true
	}
	if len(at.failed) == 0 {
		return x, false
	}
	x, at.failed = at.failed[0], at.failed[1:]
	return x, true
}

// pay makes one request.
func (x debt) pay() error {
	ctx, cancel := context.WithTimeout(context.Background(), min(longestTry, time.Until(x.ends)))
	defer cancel()
	return x.release.Try(ctx)
}

// tried takes in what came of a try.
func (d *ReleaseQueue) tried(at *dues, x debt, err error) {
	answered := protocol.IsReleaseDone(err) && !protocol.IsPermanentDenial(err)
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	at.payers--
	if answered {
		at.pauses, at.until, at.trouble = backoff.Backoff{}, time.Time{}, nil
	} else if at.trouble = err; !now.Before(at.until) { // else another has failed just before
		at.until = now.Add(at.pauses.NextJittered())
	}
	if protocol.IsPermanentDenial(err) && !x.denied {
		x = d.reportDenialLocked(x, err)
	}
	if answered || !now.Before(x.ends) {
		d.endLocked(x, err)
	} else {
		at.failed = append(at.failed, x)
	}
	if errors.Is(err, redis.ErrClosed) { // so it is for all
		d.endAllLocked(err)
	}
	d.goOnLocked()
}

// endAllLocked ends the debts that are not being tried.
func (d *ReleaseQueue) endAllLocked(err error) {
	all := d.later
	d.later = nil
	for _, at := range d.due {
		all = append(append(all, at.fresh...), at.failed...)
		at.fresh, at.failed = nil, nil
	}
	for _, x := range all {
		d.endLocked(x, err)
	}
}

// A debtHeap has the debt that is due first at index 0.
type debtHeap []debt

func (h debtHeap) Len() int           { return len(h) }
func (h debtHeap) Less(i, j int) bool { return h[i].from.Before(h[j].from) }
func (h debtHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *debtHeap) Push(x any)        { *h = append(*h, x.(debt)) }

func (h *debtHeap) Pop() any {
	last := len(*h) - 1
	x := (*h)[last]
	(*h)[last] = debt{}
	*h = (*h)[:last]
	return x
}
