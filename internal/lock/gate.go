package lock

import (
	"cmp"
	"container/list"
	"slices"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A gate is the local side of a Semaphore. It queues the goroutines, and requests one permit
// from Redis for each of them, all at once, as far as the limit allows.
//
// Invariants:
//
//  1. A permit counts against the limit from its request until its release has ended, even
//     if its lease is lost before that.
//  2. There are never more requests than waiters. So each grant has a taker, and nothing is
//     in flight when the last call has returned.
//  3. A grant goes to the first waiter, whichever request it answers. So goroutines are served
//     in call order, although requests overtake each other on their way to Redis.
//  4. A try has a request of its own. If the limit allows none, it waits for the requests
//     ahead of it, because only their outcome can tell "busy" from "Redis is down".
//
// The mu of lock guards the gate. It is locked before the mu of a permit's Lock.
type gate struct {
	lock  *Lock
	limit int

	waiters []*waiter // in call order
	tries   []try     // that have no request yet, in call order

	permits  [permitStates]list.List // by state, the oldest first
	watchers map[*permit]struct{}    // the held permits whose holders have called Wanted

	grants uint64 // how many permits Redis has granted

	// What was last learned of the semaphore, and how often something was.
	problem error   // of the last request; nil: Redis answered it
	holder  refusal // the last known holder
	news    uint64
}

// A try is a call that does not wait for holders.
type try struct {
	*waiter
	due uint64 // when gate.grants has reached this, others have taken what was free at its call
}

// count returns how many permits are in any of the states.
func (g *gate) count(states ...permitState) (n int) {
	for _, s := range states {
		n += g.permits[s].Len()
	}
	return n
}

// room returns how many more permits the limit allows. It is negative after SetLimit has
// lowered the limit.
func (g *gate) room() int { return g.limit - g.count(trying, asking, queued, held, kept, ending) }

// full reports whether goroutines of this process hold all the permits.
func (g *gate) full() bool { return g.count(held, kept) >= g.limit }

// oldest returns the oldest permit in the first of the states that has one, or nil.
func (g *gate) oldest(states ...permitState) *permit {
	for _, s := range states {
		if e := g.permits[s].Front(); e != nil {
			return e.Value.(*permit)
		}
	}
	return nil
}

// enter queues w. The caller then sleeps until w is served.
func (g *gate) enter(w *waiter) {
	g.lock.mu.Lock()
	defer g.lock.mu.Unlock()
	w.woken = make(chan struct{}, 2) // for Observers, and when it is served
	if w.came == 0 {
		w.came = g.news + 1
	} else { // an earlier attempt has failed
		w.blocked = true
	}
	if w.try {
		unheld := g.count(trying, asking, queued, ending)
		g.tries = append(g.tries, try{w, g.grants + uint64(unheld)})
	} else {
		g.waiters = append(g.waiters, w)
	}
	g.advanceLocked()
}

// advanceLocked starts the requests that the limit allows, and notifies those who want to know
// that a goroutine is blocked.
func (g *gate) advanceLocked() {
	for g.room() > 0 && g.count(asking, queued) < len(g.waiters) {
		g.requestLocked(g.waiters[g.count(asking, queued)], asking)
	}
	if p := g.oldest(queued); p != nil {
		p.lead()
	}
	g.advanceTriesLocked()
	g.markBlockedLocked()
	if len(g.waiters) > 0 && g.full() {
		for p := range g.watchers {
			p.lock.locked(p.lock.notifyWatcherLocked)
		}
		clear(g.watchers)
	}
}

// advanceTriesLocked starts the requests of tries, and fails the tries that cannot succeed.
func (g *gate) advanceTriesLocked() {
	for ; len(g.tries) > 0; g.tries = dropFirst(g.tries) {
		t, first := g.tries[0], g.oldest(queued)
		switch {
		case g.room() > 0:
			g.requestLocked(t.waiter, trying)
		case g.full() || t.due <= g.grants || first != nil && first.refused:
			g.explainLocked(t.waiter)
			t.problem = nil
			t.serve()
		case first != nil: // its last request failed, but Redis may be back
			first.lock.locked(first.repeatLocked)
			return
		default:
			return
		}
	}
}

// markBlockedLocked marks the waiters that the requests in flight will not serve.
func (g *gate) markBlockedLocked() {
	rest := g.waiters[min(g.count(asking), len(g.waiters)):]
	for len(rest) > 0 && !rest[0].blocked {
		rest[0].blocked = true
		g.lock.wakeLocked(rest[0])
		rest = rest[1:]
	}
	if n := len(rest); n > 0 { // all others were marked before
		rest[n-1].blocked = true
		g.lock.wakeLocked(rest[n-1])
	}
}

// updateLocked handles what has happened to the Lock of p.
func (g *gate) updateLocked(p *permit) {
	switch p.state {
	case trying, asking, queued:
		g.collectLocked(p)
	case kept:
		if p.lost() { // the next Release takes it, so that valid leases stay with their holders
			g.permits[kept].MoveToFront(p.element)
		}
	case ending:
		if _, done := p.lock.Retire(); done {
			g.moveLocked(p, ended)
		}
	}
	g.advanceLocked()
}

// collectLocked handles the outcome of the request of p, if it has one.
func (g *gate) collectLocked(p *permit) {
	result, answered := p.result()
	if !answered {
		return
	}
	if result.hold == nil {
		g.noteLocked(result.problem, result.refusal)
		g.failTriesLocked(result)
	}
	if !result.served {
		g.queueLocked(p)
		return
	}
	w := p.try
	if w == nil {
		w = g.waiters[0]
		g.waiters = dropFirst(g.waiters)
	}
	w.hold, w.problem, w.barred, w.gone = result.hold, result.problem, result.barred, result.gone
	if w.refusal = result.refusal; w.visit != nil {
		w.path = result.path
	}
	if w.hold != nil {
		w.gone = nil // the release waits for it: a wait now would let later waiters in first
		g.grants++
		g.moveLocked(p, held)
		g.spreadPollsLocked(p)
		g.noteLocked(nil, g.ownLocked(p))
	} else {
		g.moveLocked(p, ending)
		defer g.updateLocked(p) // its Lock may be at rest already
	}
	w.serve()
}

// queueLocked handles a request that goes on after a refusal or an error.
func (g *gate) queueLocked(p *permit) {
	if p.state != queued {
		g.moveLocked(p, queued)
	}
	g.rankLocked(p)
	if p.found < g.limit {
		return
	}
	for holder := range g.watchers { // they are among the reasons, unless the refusal is stale
		if !holder.hint() {
			delete(g.watchers, holder)
		}
	}
}

// failTriesLocked fails the tries that waited for a request which was refused or has failed.
func (g *gate) failTriesLocked(result call) {
	for _, w := range g.tries {
		w.problem, w.refusal = result.problem, result.refusal
		w.barred = protocol.IsPermanent(w.problem)
		w.serve()
	}
	g.tries = nil
}

// leave takes w out of the gate, or reports that it was served in the meantime.
func (g *gate) leave(w *waiter) (served bool) {
	var surplus []*permit
	g.lock.locked(func() {
		if served = w.served; !served {
			surplus = g.removeLocked(w)
		}
	})
	for _, p := range surplus {
		p.cancel()
	}
	return served
}

// removeLocked removes w, and returns the requests that are no longer needed.
func (g *gate) removeLocked(w *waiter) (surplus []*permit) {
	g.explainLocked(w)
	if w.problem == nil && g.unknownLocked(w) {
		w.problem = errNotYet
	}
	if w.try {
		g.tries = slices.DeleteFunc(g.tries, func(t try) bool { return t.waiter == w })
	} else if i := slices.Index(g.waiters, w); i >= 0 {
		g.waiters = slices.Delete(g.waiters, i, i+1)
	}
	for e := g.permits[trying].Front(); e != nil; e = e.Next() {
		if p := e.Value.(*permit); p.try == w {
			g.moveLocked(p, ending)
			return []*permit{p}
		}
	}
	return g.trimLocked()
}

// trimLocked returns the requests beyond the number of waiters and beyond the limit, for the
// caller to cancel. It picks the latest, which have the worst places in the queue.
func (g *gate) trimLocked() (surplus []*permit) {
	most := min(len(g.waiters), max(0, g.limit-g.count(trying, held, kept)))
	for g.count(asking, queued) > most {
		p := cmp.Or(g.permits[asking].Back(), g.permits[queued].Back()).Value.(*permit)
		g.moveLocked(p, ending)
		surplus = append(surplus, p)
	}
	g.advanceLocked()
	return surplus
}

// setLimit changes the limit, also for the requests that are in flight or queued.
func (g *gate) setLimit(limit int) {
	var requests, surplus []*permit
	g.lock.locked(func() {
		g.limit = limit
		surplus = g.trimLocked()
		for _, state := range []permitState{queued, asking} {
			for e := g.permits[state].Front(); e != nil; e = e.Next() {
				p := e.Value.(*permit)
				p.lock.locked(func() { p.lock.limit = limit })
				requests = append(requests, p)
			}
		}
	})
	for _, p := range surplus {
		go p.cancel()
	}
	for _, p := range requests {
		p.lock.happens(p.lock.applyLimitLocked)
	}
}

// keep records that the caller of Acquire has h. Any goroutine may release it.
func (g *gate) keep(h *Hold) {
	g.lock.locked(func() {
		p := h.grant.lock.permit
		g.moveLocked(p, kept)
		g.updateLocked(p)
	})
}

// take returns the hold that a call of Release ends, or nil: one whose lease was lost, or
// else the oldest.
func (g *gate) take() *Hold {
	g.lock.mu.Lock()
	defer g.lock.mu.Unlock()
	p := g.oldest(kept)
	if p == nil {
		return nil
	}
	g.moveLocked(p, held)
	return p.request.hold
}

// dropFirst returns s without its first element, which it clears for the garbage collector.
func dropFirst[T any](s []T) []T {
	clear(s[:1])
	return s[1:]
}
