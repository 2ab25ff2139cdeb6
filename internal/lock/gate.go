package lock

import (
	"cmp"
	"container/list"
	"slices"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A gate is the local queue of a Semaphore. It requests one permit from Redis
// for each waiting goroutine, concurrently, as far as the limit allows.
//
// Invariants:
//
//  1. A permit counts against the limit from its request until its release has
//     ended, even if its lease is lost before that.
//  2. There are never more requests than waiters. So every grant has a taker,
//     and every request is canceled when the last call has returned.
//  3. A grant goes to the first waiter, whichever request it answers. So
//     goroutines are served in call order, even if requests overtake each other.
//  4. A try gets its own request. If the limit allows none, it waits for those
//     ahead of it, because only their outcome can tell "busy" from "Redis is down".
//
// lock.mu guards the gate. It is locked before the mu of a permit's Lock.
type gate struct {
	lock  *Lock
	limit int

	waiters []*waiter   // in call order
	tries   []queuedTry // tries that have no request yet, in call order

	permits  [permitStates]list.List // by state, oldest first
	watchers map[*permit]struct{}    // held permits whose holders have called Wanted
	grants   uint64                  // number of permits that Redis has granted

	// For errors (see gate_errors.go).
	lastErr error   // of the last request; nil if it was granted or refused
	holder  refusal // the last known holder
	updates uint64  // number of times that these two were set
}

// A queuedTry is a try that waits for room under the limit.
type queuedTry struct {
	waiter *waiter
	failAt uint64 // once gate.grants reaches this, earlier calls have taken all that was free
}

// count returns the number of permits in any of the states.
func (g *gate) count(states ...permitState) (n int) {
	for _, s := range states {
		n += g.permits[s].Len()
	}
	return n
}

// room returns how many more permits the limit allows. It can be negative after SetLimit.
func (g *gate) room() int {
	return g.limit - g.count(trying, requesting, queued, held, pooled, ending)
}

// full reports whether goroutines of this process hold all the permits.
func (g *gate) full() bool { return g.count(held, pooled) >= g.limit }

// oldest returns the oldest permit in the first of the states that has one, or nil.
func (g *gate) oldest(states ...permitState) *permit {
	for _, s := range states {
		if e := g.permits[s].Front(); e != nil {
			return e.Value.(*permit)
		}
	}
	return nil
}

// enqueue adds w to the queue. The caller then sleeps until w is served.
func (g *gate) enqueue(w *waiter) {
	g.lock.mu.Lock()
	defer g.lock.mu.Unlock()
	w.wake = make(chan struct{}, 2) // once to emit Waiting, and once when it is served
	if w.firstRefusal == 0 {
		w.firstRefusal = g.updates + 1
	} else { // an earlier attempt has failed
		w.blocked = true
	}
	if w.try {
		unheld := g.count(trying, requesting, queued, ending)
		g.tries = append(g.tries, queuedTry{w, g.grants + uint64(unheld)})
	} else {
		g.waiters = append(g.waiters, w)
	}
	g.advanceLocked()
}

// advanceLocked starts the requests that the limit allows. If goroutines remain
// blocked, it notifies observers and the holders that have called Wanted.
func (g *gate) advanceLocked() {
	for g.room() > 0 && g.count(requesting, queued) < len(g.waiters) {
		g.requestLocked(g.waiters[g.count(requesting, queued)], requesting)
	}
	if p := g.oldest(queued); p != nil {
		p.becomeFirst()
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
		case g.full() || t.failAt <= g.grants || first != nil && first.refused:
			g.explainLocked(t.waiter)
			t.waiter.result.err = nil
			t.waiter.serve()
		case first != nil: // its last request failed, but Redis may be back
			first.lock.locked(first.retryNowLocked)
			return
		default:
			return
		}
	}
}

// markBlockedLocked marks the waiters that the requests in flight will not serve.
func (g *gate) markBlockedLocked() {
	rest := g.waiters[min(g.count(requesting), len(g.waiters)):]
	for len(rest) > 0 && !rest[0].blocked {
		rest[0].blocked = true
		g.lock.observers.markWaitingLocked(rest[0])
		rest = rest[1:]
	}
	if n := len(rest); n > 0 { // all but the newest were marked earlier
		rest[n-1].blocked = true
		g.lock.observers.markWaitingLocked(rest[n-1])
	}
}

// updateLocked is called after each event of p's Lock.
func (g *gate) updateLocked(p *permit) {
	switch p.state {
	case trying, requesting, queued:
		g.collectLocked(p)
	case pooled:
		if p.lost() { // the next Release takes it, so valid leases stay with their holders
			g.permits[pooled].MoveToFront(p.element)
		}
	case ending:
		if _, done := p.lock.Retire(); done {
			g.moveLocked(p, ended)
		}
	}
	g.advanceLocked()
}

// collectLocked handles the latest outcome of p's request, if there is a new one.
func (g *gate) collectLocked(p *permit) {
	r, final, isNew := p.outcome()
	if !isNew {
		return
	}
	if r.hold == nil {
		g.recordOutcomeLocked(r.err, r.refusal)
		g.failTriesLocked(r)
	}
	if !final {
		g.keepWaitingLocked(p)
		return
	}
	w := p.try
	if w == nil {
		w = g.waiters[0]
		g.waiters = dropFirst(g.waiters)
	}
	if w.result = r; r.hold != nil {
		w.result.cleanedUp = nil // the release waits for it; waiting now would let later waiters in
		g.grants++
		g.moveLocked(p, held)
		g.spreadPollsLocked(p)
		g.recordOutcomeLocked(nil, g.asRefusalLocked(p))
	} else {
		g.moveLocked(p, ending)
		defer g.updateLocked(p) // its Lock may already be unused
	}
	w.serve()
}

// keepWaitingLocked handles a request that will be retried after a refusal or an error.
func (g *gate) keepWaitingLocked(p *permit) {
	if p.state != queued {
		g.moveLocked(p, queued)
	}
	g.sortLocked(p)
	if p.permitsHeld < g.limit {
		return
	}
	for holder := range g.watchers { // each blocks p, unless the refusal is stale
		if !holder.hint() {
			delete(g.watchers, holder)
		}
	}
}

// failTriesLocked fails the queued tries with the result of the request that they waited for.
func (g *gate) failTriesLocked(r result) {
	for _, t := range g.tries {
		w := t.waiter
		w.result.err, w.result.refusal = r.err, r.refusal
		w.result.permanent = protocol.IsPermanent(r.err)
		w.serve()
	}
	g.tries = nil
}

// dequeue removes w from the queue, or reports that it was already served.
func (g *gate) dequeue(w *waiter) (served bool) {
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
	if w.result.err == nil && g.awaitsReplyLocked(w) {
		w.result.err = errNoReply
	}
	if w.try {
		g.tries = slices.DeleteFunc(g.tries, func(t queuedTry) bool { return t.waiter == w })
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

// trimLocked returns the requests that exceed the number of waiters or the limit,
// for the caller to cancel. It picks the newest, which are last in the Redis queue.
func (g *gate) trimLocked() (surplus []*permit) {
	needed := min(len(g.waiters), max(0, g.limit-g.count(trying, held, pooled)))
	for g.count(requesting, queued) > needed {
		p := cmp.Or(g.permits[requesting].Back(), g.permits[queued].Back()).Value.(*permit)
		g.moveLocked(p, ending)
		surplus = append(surplus, p)
	}
	g.advanceLocked()
	return surplus
}

// setLimit changes the limit, including for requests that are in flight or queued.
func (g *gate) setLimit(limit int) {
	var requests, surplus []*permit
	g.lock.locked(func() {
		g.limit = limit
		surplus = g.trimLocked()
		for _, state := range []permitState{queued, requesting} {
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
		p.lock.dispatch(p.onLimitChangedLocked)
	}
}

// putPooled makes h, which Acquire has obtained, available to any call of Release.
func (g *gate) putPooled(h *Hold) {
	g.lock.locked(func() {
		p := h.grant.lock.permit
		g.moveLocked(p, pooled)
		g.updateLocked(p)
	})
}

// takePooled returns the hold for Release to end: one whose lease was lost, or
// else the oldest. It returns nil if there is none.
func (g *gate) takePooled() *Hold {
	g.lock.mu.Lock()
	defer g.lock.mu.Unlock()
	p := g.oldest(pooled)
	if p == nil {
		return nil
	}
	g.moveLocked(p, held)
	return p.waiter.result.hold
}

// dropFirst returns s without its first element, which it clears for the garbage collector.
func dropFirst[T any](s []T) []T {
	clear(s[:1])
	return s[1:]
}
