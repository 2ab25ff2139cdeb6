package lock

import (
	"context"
	"slices"

	"github.com/warlock-go/warlock/internal/send"
)

// A watchState is the part of a grant that implements Wanted.
//
// Waiters of the same Lock are visible in the local queue. For other waiters
// there are only hints: a renewal finds the Redis queue not empty, or a recall
// arrives. A hint may be stale, or concern a waiter that is dead or that this
// holder does not block. So it only triggers a query (blocks.lua), whose reply
// decides. If the query fails, the next renewal brings another hint.
type watchState struct {
	enabled  bool // renewals report whether the queue is empty
	hinted   bool // a hint has arrived since the last query
	querying bool
}

// Wanted returns a channel that is closed when h blocks a waiter.
func (h *Hold) Wanted() <-chan struct{} {
	g, l := h.grant, h.grant.lock
	if l.permit != nil {
		defer l.permit.watch()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if h.wanted == nil {
		h.wanted = make(chan struct{})
		if g.hold == h && l.state.grant == g && g.holders > 0 {
			l.watcher, g.watch.enabled = h, true
			l.updateWatcherLocked()
		}
	}
	return h.wanted
}

// updateWatcherLocked notifies the watcher if it blocks a local waiter, and
// queries Redis if there is a hint. It drops a watcher whose hold has ended.
func (l *Lock) updateWatcherLocked() {
	h := l.watcher
	if h == nil {
		return
	}
	g := h.grant
	blocked := func(w *waiter) bool { return !w.try && g.excludes(w.mode) }
	switch {
	case g.hold != h || l.state.grant != g || g.holders == 0:
		l.watcher = nil
	case slices.ContainsFunc(l.state.waiters, blocked):
		l.notifyWatcherLocked()
	case g.watch.hinted && !g.watch.querying:
		g.watch.hinted, g.watch.querying = false, true
		go g.queryBlocks(l.cfg.track())
	}
}

func (l *Lock) notifyWatcherLocked() {
	if l.watcher != nil {
		close(l.watcher.wanted)
		l.watcher = nil
	}
}

// queryBlocks asks Redis whether g blocks a waiter, and notifies the watcher if so.
func (g *grant) queryBlocks(done func()) {
	defer done()
	l := g.lock
	ctx, cancel := context.WithTimeout(context.Background(), l.cfg.replyTimeout()/refreshDivisor)
	defer cancel()
	var blocks bool // read it only if err is nil: otherwise the request may still write it
	_, err := send.Wait(ctx, func() (err error) {
		blocks, err = l.backend.Blocks(ctx, g.remote.id)
		return err
	})
	l.dispatch(func(do []action) []action {
		g.watch.querying = false
		if err == nil && blocks && l.state.grant == g {
			g.watch.hinted = true // for the next holder of g
			l.notifyWatcherLocked()
		}
		return do
	})
	if err != nil && g.lease.Err() == nil {
		l.log.warn("warlock: Wanted could not check for waiters; retrying at the next renewal", err)
	}
}
