package lock

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A Hold is the time from an acquisition of a lock until its release or loss.
// Its methods may be called concurrently, and after its end.
type Hold struct {
	grant   *grant
	fence   int64
	shown   atomic.Bool  // a user may have the Hold
	fate    atomic.Int32 // undecided, own or handedOff
	mourned atomic.Bool  // Observers were told that the lease has ended

	released atomic.Bool // Release was called

	// The mu of the Lock guards the following.
	ctx    context.Context // ends with the hold; nil until it is needed
	end    context.CancelFunc
	wanted chan struct{} // closed when it blocks a waiter; nil until it is needed
}

// The fates of a hold. Each excludes the others.
const (
	undecided int32 = iota
	own             // the holder asked for its ID or extended it: it is not handed off
	handedOff       // the next holder in this process has the ID
)

// makeOwn makes the hold its holder's own. It reports whether it is that.
func (h *Hold) makeOwn() bool {
	return h.fate.CompareAndSwap(undecided, own) || h.fate.Load() == own
}

// ID returns the value under the lock's key. The ID of a hold that was handed
// off before is not returned: another hold has it. In its place ID returns an
// ID that holds nothing.
func (h *Hold) ID() string {
	if !h.makeOwn() {
		return protocol.HandedOffID(h.grant.id, h.fence)
	}
	return h.grant.id
}

// Fence returns the fencing token.
func (h *Hold) Fence() int64 { return h.fence }

// Context ends with the hold.
func (h *Hold) Context() context.Context {
	l, leased := h.grant.lock, h.grant.lease.Context() // which ends the lease if it has run out
	l.mu.Lock()
	defer l.mu.Unlock()
	if h.ctx == nil {
		h.ctx, h.end = context.WithCancel(leased)
		if h.fate.Load() == handedOff {
			h.end()
		}
	}
	return h.ctx
}

// bind has cancel called when h ends: when its lease ends, or when the next hold under that
// lease begins (see succeed).
func (h *Hold) bind(cancel context.CancelCauseFunc) lease.Binding {
	l := h.grant.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	if h.fate.Load() == handedOff {
		go cancel(nil) // as the lease would call it
		return nil
	}
	return h.grant.lease.Bind(cancel)
}

// Deadline returns until when the lease is valid if nothing renews it.
func (h *Hold) Deadline() time.Time { return h.grant.lease.Deadline() }

// Extend makes the lease live for at least ttl from now.
func (h *Hold) Extend(ctx context.Context, ttl time.Duration) error {
	server := h.grant.lock.server
	if err := CheckTTL(server.Key(), ttl); err != nil {
		return err
	}
	h.makeOwn() // the next holder must not inherit a longer lease than its own
	return CallWithContext(ctx, server, "extend", func() error {
		if h.fate.Load() == handedOff {
			return ErrNotHeld
		}
		_, err := h.grant.lease.Extend(ctx, ttl)
		return err
	})
}

// Held returns the hold of the goroutine that writes, or of the goroutines that
// read, for a user. It returns nil if there is none.
func (l *Lock) Held(mode Mode) (h *Hold) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch g := l.grant; {
	case g != nil && g.mode == mode && g.holders > 0:
		h = g.hold
	case mode == Read && len(l.lost) > 0:
		h = l.lost[len(l.lost)-1].hold
	default:
		return nil
	}
	h.shown.Store(true)
	return h
}
