package lock

import (
	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/guard"
)

// A goroutine at a gate may fail without a request of its own. Its error must
// still be true: "busy" only if it waited for a holder, and ErrUnavailable only
// if Redis failed or did not reply.

// recordOutcomeLocked records the outcome of a request: an error, or a holder.
func (g *gate) recordOutcomeLocked(err error, r busy.Refusal) {
	g.lastErr = guard.WithoutRepanic(err)
	if r.Holder != "" {
		g.holder = r
	}
	g.updates++
}

// markBusyLocked notes that the holder just recorded was in the way of the waiters. No holder is
// while there are permits to spare.
func (g *gate) markBusyLocked() { g.busyAt = g.updates }

// asRefusalLocked describes the held permit p as the holder that others wait for.
func (g *gate) asRefusalLocked(p *permit) busy.Refusal {
	r := p.grant.asRefusal()
	if g.fullLocked() {
		r.Permits, r.Limit = g.permits.count(held, pooled), g.limit
	}
	return r
}

// explainLocked returns why w has no permit.
func (g *gate) explainLocked(w *waiter) result {
	r := result{refusal: g.holder}
	if g.fullLocked() {
		r.refusal = g.asRefusalLocked(g.permits.oldest(held, pooled)).WithLocalHolder()
	} else if p := g.permits.oldest(queued); p != nil {
		r.refusal, r.err = p.explainLocked()
		if r.refusal.Permits == 0 && g.holder.At.After(r.refusal.At) { // its writer may have left
			r.refusal = g.holder
		}
	} else if g.updates >= w.firstRefusal {
		r.err = g.lastErr
	}
	return r
}

// explainLocked returns why p has not been granted, for a goroutine that gives up.
func (p *permit) explainLocked() (busy.Refusal, error) {
	r, known, err := p.last.explain(1)
	return r, p.last.giveUpError(known, err)
}

// explainGiveUpLocked is explainLocked for a waiter that gives up, perhaps with a
// request in flight.
func (g *gate) explainGiveUpLocked(w *waiter) result {
	r := g.explainLocked(w)
	switch {
	case r.err != nil:
	case w.permit != nil: // its request may have been refused, and repeated
		r.refusal, r.err = w.permit.explainLocked()
	default:
		r.err = g.awaitedReplyLocked(w)
	}
	return r
}

// awaitedReplyLocked returns a claim.ErrNoReply if w, which gives up, was waiting for Redis to
// reply. That is not so if it waited for a holder, and the next request is recent.
func (g *gate) awaitedReplyLocked(w *waiter) error {
	p := g.permits.oldest(requesting, trying, ending)
	switch {
	case w.try && p == nil: // it waits for the retry of a request that failed
		return claim.ErrNoReply
	case !w.try && (g.fullLocked() || g.permits.count(queued) > 0 || p == nil):
		return nil
	}
	err := claim.NoReplySince(p.since)
	if err == claim.ErrCutShort && g.hasWaitedLocked(w) {
		return nil
	}
	return err
}

// hasWaitedLocked reports whether w has waited for a holder.
func (g *gate) hasWaitedLocked(w *waiter) bool {
	return !w.try && w.blocked && g.busyAt >= w.firstRefusal
}
