package lock

import (
	"context"
)

// A long wait for another process is normal for a leader's standby, but may be a deadlock if the
// waiter holds another lock. Go does not say which goroutine has locked what, so the watchdog
// knows that only if the waiter's context derives from that of another hold, as when calls of Do
// are nested.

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

// otherHoldLocked returns a hold that one of l's waiters seems to have, or nil.
func (l *Lock) otherHoldLocked() *Hold {
	for w := range l.state.waiters.from(0) {
		if w.enclosing.isHeld() {
			return w.enclosing
		}
	}
	return nil
}
