package lock

import (
	"context"
	"sync/atomic"
	"time"
)

// A long wait for another process is normal for a leader's standby, but may be a deadlock if the
// waiter holds another lock. Go does not say which goroutine has locked what, so the watchdog
// goes by two signs:
//
//  1. The waiter's context derives from that of another hold, as when calls of Do are nested.
//  2. The waiter's Keyed has held another ID throughout the wait, and that hold has no context.
//     A leader has one, because it must stop when its lease ends. So a process that leads
//     one shard and stands by for another does not count. Neither do the IDs that a LockAll
//     holds from its first wait until it returns, because it keeps to an order.

// enclosingHold returns the innermost hold from whose context ctx derives, or nil.
func enclosingHold(ctx context.Context) *Hold {
	switch v := ctx.Value(holdKey{}).(type) {
	case *Hold:
		return v
	case hiddenHold:
		return v.hold
	}
	return nil
}

// isHeld reports whether h, which must be exposed or nil, is held under a valid lease.
func (h *Hold) isHeld() bool {
	if h == nil || h.status.Load() == handedOff {
		return false
	}
	g := h.grant
	return g.lease.Remaining(g.lock.now()) > 0
}

// SetInOrder records whether h belongs to a LockAll that has had to wait, and has yet to return.
// h may be nil.
func (h *Hold) SetInOrder(inOrder bool) {
	if h != nil {
		h.inOrder.Store(inOrder)
	}
}

// isUnattributed reports whether nothing says which call has h, so that any waiter of its Keyed
// might. That is the second sign above.
func (h *Hold) isUnattributed() bool { return !h.hasContext.Load() && !h.inOrder.Load() }

// otherHoldLocked returns a hold that one of l's waiters seems to have, or nil.
func (l *Lock) otherHoldLocked() *Hold {
	for w := range l.state.waiters.from(0) {
		if w.enclosing.isHeld() {
			return w.enclosing
		}
	}
	oldest := l.cfg.group.oldestHold.get()
	if oldest == nil || time.Since(oldest.since) < l.cfg.ttl {
		return nil
	}
	return oldest.hold
}

// An oldestHold finds the oldest unattributed hold of a Keyed. It looks at each when it is
// renewed, so short holds cost nothing. It is safe for concurrent use, and a nil oldestHold finds
// none.
type oldestHold struct{ current atomic.Pointer[datedHold] }

// A datedHold is a hold, and the earliest real time at which it is known to have been held.
type datedHold struct {
	hold  *Hold
	since time.Time
}

func (o *oldestHold) get() *datedHold {
	if o == nil {
		return nil
	}
	d := o.current.Load()
	if d == nil || !d.hold.isHeld() || !d.hold.isUnattributed() {
		return nil
	}
	return d
}

// consider makes the current hold of g the oldest, if it is.
func (o *oldestHold) consider(g *grant) {
	if o == nil {
		return
	}
	oldest := o.get()
	g.lock.locked(func() {
		since := g.received
		if g.uses > 1 {
			since = time.Now()
		}
		older := oldest == nil || since.Before(oldest.since)
		if older && g.holders > 0 && g.hold.isUnattributed() {
			g.hold.exposed.Store(true) // so that the next holder does not reuse it
			o.current.Store(&datedHold{hold: g.hold, since: since})
		}
	})
}
