package lock

import (
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/cleanup"
)

// This file keeps track of a gate's places in the Redis queue: their order, their expiry (see
// claim/place.go), and the one place that its readers share.
//
// The order decides who polls when notifications are unavailable. A gate may have thousands of
// places, and Redis grants them in order. So only the first polls several times a second, and the
// others just refresh their positions. Each grant makes two more retry at once, so many free
// permits are still found in a few round trips.

// sortLocked moves p within the list of queued permits to match its position in Redis.
func (g *gate) sortLocked(p *permit) {
	list := &g.permits[queued]
	if position := p.claim.PositionLocked(); position != p.position {
		p.position = position
		list.MoveToBack(p.element)
		for e := p.element.Prev(); e != nil; e = p.element.Prev() {
			if e.Value.(*permit).position <= p.position {
				break
			}
			list.MoveBefore(p.element, e)
		}
	}
}

// spreadPollsLocked makes two claims that would poll but for their position retry at once.
func (g *gate) spreadPollsLocked() {
	left := 2
	for e := g.permits[queued].Front(); e != nil && left > 0; e = e.Next() {
		if e.Value.(*permit).claim.HurryLocked() {
			left--
		}
	}
}

// extendPlacesLocked passes the limit of g's waiters on to its places, each of which serves all of
// them. A place is visited once for each of its requests, however many waiters join.
func (g *gate) extendPlacesLocked() {
	end := g.waiters.waits.End()
	if end.Equal(g.lastEnd) {
		return
	}
	g.lastEnd = end
	for p := range g.toExtend {
		p.claim.UpdateLocked()
	}
	g.toExtend = nil
}

// watchPlaceLocked has the place of p extended when necessary. Its request has just ended.
func (g *gate) watchPlaceLocked(p *permit) {
	if g.toExtend == nil {
		g.toExtend = make(map[*permit]struct{})
	}
	g.toExtend[p] = struct{}{}
}

// The readers at a gate wait in one place in the Redis queue, because thousands of places would
// saturate the server. But each needs a grant of its own. So when the first reader gets the grant
// of that place, the others send follow-ups: requests with its position. Those are ahead of every
// writer that has queued since, and are granted on arrival.
//
// A quick first reader could release the lock before they arrive, and a writer would pass them
// all. So its release waits for their replies. Only the order depends on that, so it gives up if
// the replies stop.

// followUps are the requests that follow one grant.
type followUps struct {
	group    *group
	position int64         // in the Redis queue
	sent     int64         // guarded by the gate's mutex
	ended    atomic.Int64  // how many were answered, have failed or were canceled
	done     chan struct{} // closed when all have ended
}

// sendFollowUpsLocked starts the requests of the readers that have waited in the place of first.
func (g *gate) sendFollowUpsLocked(first *permit) {
	f := &followUps{group: g.cfg.group, position: first.position, done: make(chan struct{})}
	g.requestForWaitersLocked(f)
	if f.sent > 0 {
		first.grant.readers.releaseDelay = f.await // no caller has the hold yet
	}
}

// endOneLocked records that a request has ended. The gate's mutex must be held.
func (f *followUps) endOneLocked() {
	if f.ended.Add(1) == f.sent {
		close(f.done)
	}
}

// keepOnePlaceLocked withdraws the later place, if the readers have two. A request that Redis
// has yet to answer has no position, and counts as later.
func (g *gate) keepOnePlaceLocked() {
	first, second := g.permits.oldest(queued), g.permits.newest(queued)
	switch {
	case first == second:
	case first.position == 0 && second.position != 0:
		g.cancelLocked(first, unneeded)
	default:
		g.cancelLocked(second, unneeded)
	}
}

// await waits for the follow-ups, before a release that must end within
// timeout. It uses at most half of that, never the last two round trips, and returns the rest.
func (f *followUps) await(timeout time.Duration) time.Duration {
	limit := min(timeout/2, timeout-2*f.group.acquireLatency())
	if limit <= 0 {
		return timeout
	}
	start := time.Now()
	cleanup.Await(f.done, &f.ended, f.group.acquireLatency, limit)
	return timeout - min(time.Since(start), limit)
}
