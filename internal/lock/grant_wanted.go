package lock

import (
	"context"
)

// A watchState is the part of a grant that implements Wanted.
//
// Waiters of the same Lock are visible in the local queue. For other waiters
// there are only hints: a renewal finds the Redis queue not empty, or a recall
// arrives. A hint may be stale, or concern a waiter that is dead or that this
// holder does not block. So it only triggers a query (blocks.lua), whose reply
// decides. If the query fails, the next renewal brings another hint.
type watchState struct {
	hold     *Hold // the hold to notify when it blocks a waiter, or nil
	enabled  bool  // renewals report whether the queue is empty
	hinted   bool  // a hint has arrived since the last query
	querying bool
}

// Wanted returns a channel that is closed when h blocks a waiter.
func (h *Hold) Wanted() <-chan struct{} {
	g := h.grant
	l := h.grant.lock
	if l.permit != nil {
		defer l.permit.afterWanted()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if h.wanted == nil {
		h.wanted = make(chan struct{})
		if h.isCurrentLocked() {
			g.watch.hold = h
			g.watch.enabled = true
			g.updateWatcherLocked()
		}
	}
	return h.wanted
}

// hint is hintLocked, and reports whether a holder still waits to be notified.
func (g *grant) hint() (watching bool) {
	g.lock.mu.Lock()
	defer g.lock.mu.Unlock()
	g.hintLocked()
	return g.watch.hold != nil
}

// hintLocked records that g may block a waiter in Redis.
func (g *grant) hintLocked() {
	g.watch.hinted = true
	g.updateWatcherLocked()
}

// updateWatcherLocked notifies g's watcher if it blocks a local waiter, and queries
// Redis if there is a hint. It drops a watcher whose hold has ended. g may be nil.
func (g *grant) updateWatcherLocked() {
	switch {
	case g == nil || g.watch.hold == nil:
	case !g.watch.hold.isCurrentLocked():
		g.watch.hold = nil
	case g.lock.state.waitsFor(g):
		g.notifyWatcherLocked()
	case g.watch.hinted && !g.watch.querying:
		g.watch.hinted = false
		g.watch.querying = true
		go g.queryBlocks(g.lock.cfg.group.track())
	}
}

func (g *grant) notifyWatcherLocked() {
	if h := g.watch.hold; h != nil && h.isCurrentLocked() {
		close(h.wanted)
	}
	g.watch.hold = nil
}

// queryBlocks asks Redis whether g blocks a waiter, and notifies the watcher if so.
func (g *grant) queryBlocks(done func()) {
	defer done()
	l := g.lock
	timeout := l.cfg.replyTimeout() / 3 // until the next renewal
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	blocks, err := l.backend.Blocks(ctx, g.remote.ID)
	l.locked(func() {
		g.watch.querying = false
		if err == nil && blocks {
			g.watch.hinted = true // for the next holder of g
			g.notifyWatcherLocked()
		}
		g.updateWatcherLocked()
	})
	if err != nil && g.lease.Err() == nil {
		g.reporter().warn("warlock: Wanted could not check for waiters; retrying at the next renewal",
			err)
	}
}
