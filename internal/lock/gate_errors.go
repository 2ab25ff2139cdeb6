package lock

import (
	"time"

	"github.com/warlock-go/warlock/internal/send"
)

// A goroutine at a gate may fail without a request of its own. Its error must still be true:
// "busy" only if it waited for a holder, and ErrUnavailable only if Redis failed or did not answer.

// noteLocked records the error of a request, or else a holder.
func (g *gate) noteLocked(problem error, r refusal) {
	g.problem = send.WithoutRepanic(problem)
	if r.holder != "" {
		g.holder = r
	}
	g.news++
}

// ownLocked returns p, a permit of this process, as the reason for a refusal.
func (g *gate) ownLocked(p *permit) refusal {
	now, grant := g.lock.Clock.Now(), p.request.hold.grant
	r := refusal{holder: grant.id, remaining: max(0, grant.lease.Deadline().Sub(now)), at: now}
	if g.full() {
		r.permits, r.limit = g.count(held, kept), g.limit
	}
	return r
}

// explainLocked records in w why it has no permit.
func (g *gate) explainLocked(w *waiter) {
	w.problem, w.refusal = nil, g.holder
	if g.full() {
		w.refusal = g.ownLocked(g.oldest(held, kept))
	} else if p := g.oldest(queued); p != nil {
		w.refusal, w.problem = p.explain()
	} else if g.news >= w.came {
		w.problem = g.problem
	}
}

// unknownLocked reports whether w gives up for lack of an answer from Redis. That is not so
// if it has waited for a holder, and the next request has only just been sent.
func (g *gate) unknownLocked(w *waiter) bool {
	p := g.oldest(asking, trying, ending)
	switch {
	case w.try && !w.blocked:
		return true
	case g.full() || g.count(queued) > 0 || p == nil:
		return false
	}
	return !w.blocked || g.news < w.came || time.Since(p.since) >= silentFor
}
