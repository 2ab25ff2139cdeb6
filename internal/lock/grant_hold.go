package lock

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A Hold is one writer's use of a grant, or the use that its readers share. It
// is safe for concurrent use, even after it has ended.
type Hold struct {
	grant        *grant
	token        int64
	exposed      atomic.Bool  // the user may have seen the Hold, so a hand-off needs a new one
	status       atomic.Int32 // transferable, pinned or handedOff
	lossReported atomic.Bool  // the Lost event was emitted
	released     atomic.Bool  // Release was called

	values atomic.Pointer[context.Context] // given to Acquire; nil once the holder is done

	// Lock.mu guards the following. The last three are created on demand.
	dropped bool // it was lost while it was collected, which has ended it
	ctx     context.Context
	cancel  context.CancelFunc
	wanted  chan struct{}
}

// A hold's status changes at most once.
const (
	transferable int32 = iota
	pinned             // the holder has read the ID or extended the lease, so no hand-off
	handedOff          // the next holder in this process uses the ID
)

// pin prevents a hand-off. It returns false if one has already happened.
func (h *Hold) pin() bool {
	return h.status.CompareAndSwap(transferable, pinned) || h.status.Load() == pinned
}

// isCurrentLocked reports whether h has yet to be unlocked. Its lease may have ended.
func (h *Hold) isCurrentLocked() bool { return h.grant.hold == h && h.grant.holders > 0 }

// isHeld reports whether h, which must be exposed, is held under a valid lease.
func (h *Hold) isHeld() bool {
	g := h.grant
	return h.status.Load() != handedOff && g.lease.Remaining(g.lock.now()) > 0
}

// loss returns the error of an unlock if the lease was lost before h was handed off or released.
func (h *Hold) loss() error {
	g := h.grant
	err := g.lease.Err()
	if g.foundTaken.Load() {
		err = lease.ErrTaken
	}
	if !errors.Is(err, ErrLeaseLost) || h.status.Load() == handedOff {
		return nil
	}
	return g.lock.backend.WrapError(opNames[g.mode].unlock, err)
}

// ID returns the value stored at the lock's key. After a hand-off that value
// belongs to the next holder, so ID returns a substitute that holds nothing.
func (h *Hold) ID() string {
	if !h.pin() {
		return protocol.HandedOffID(h.grant.remote.ID, h.token)
	}
	return h.grant.remote.ID
}

// Fence returns the fencing token.
func (h *Hold) Fence() int64 { return h.token }

// Context returns a context that is canceled when the hold ends.
func (h *Hold) Context() context.Context {
	l := h.grant.lock
	leaseCtx := h.grant.lease.Context() // outside mu: it may end the lease
	l.mu.Lock()
	defer l.mu.Unlock()
	if h.ctx == nil {
		ctx, cancel := context.WithCancel(leaseCtx)
		h.ctx, h.cancel = holdSection(ctx, h), cancel
		if h.status.Load() == handedOff {
			h.cancel()
		}
	}
	return h.ctx
}

// ContextWithValues is Context with the values of the context that was given to Acquire, unless
// the holder is done. The result keeps them, although h does not.
func (h *Hold) ContextWithValues() context.Context {
	values := h.values.Load()
	if values == nil {
		return h.Context()
	}
	return withValues{Context: h.Context(), values: values}
}

// bind arranges for cancel to be called when h's lease ends or is handed off.
// It returns nil if that has already happened.
func (h *Hold) bind(cancel context.CancelCauseFunc) *lease.Binding {
	l := h.grant.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	if h.status.Load() == handedOff {
		return nil
	}
	return h.grant.lease.Bind(cancel)
}

// Deadline returns when the lease expires unless it is renewed.
func (h *Hold) Deadline() time.Time { return h.grant.lease.Deadline() }

// Extend makes the lease last for at least ttl from now.
func (h *Hold) Extend(ctx context.Context, ttl time.Duration) error {
	b := h.grant.lock.backend
	if err := CheckTTL(b.Key(), ttl); err != nil {
		return err
	}
	h.pin() // the next holder must not inherit the longer lease
	return CallWithContext(ctx, b, "extend", func(ctx context.Context) error {
		if h.status.Load() == handedOff {
			return ErrNotHeld
		}
		_, err := h.grant.lease.Extend(ctx, ttl)
		return err
	})
}

// Held returns the current hold in the given mode for the user, or nil if there is none.
func (l *Lock) Held(mode Mode) (h *Hold) {
	if l == nil { // of a zero Mutex
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.state.grant
	lost := l.state.lostReads
	switch {
	case g != nil && g.mode == mode && g.holders > 0 && !g.isCollected():
		h = g.hold
	case mode == Read && len(lost) > 0:
		h = lost[len(lost)-1].hold
	default:
		return nil
	}
	h.exposed.Store(true)
	return h
}
