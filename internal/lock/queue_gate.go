package lock

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A gate is the local queue of goroutines that each need a grant of their own, called a
// permit here: those of a Semaphore, and those that call Acquire with a limit or for reading.
// It requests one from Redis for each of them, concurrently, as far as the limit allows.
// A permit has a claim until it is granted (claim_permit.go), and then a grant (grant_permit.go).
//
// Invariants:
//
//  1. A Semaphore's permit counts against the limit from its request until its release has
//     ended, even if its lease is lost before that, unless renewal is off. Acquire's counts
//     until it is granted. A canceled one counts until its request has returned or is stale.
//  2. There are never more requests than waiters. So every grant has a taker,
//     and every request is canceled when the last call has returned.
//  3. A grant goes to the first waiter, whichever request it answers. So
//     goroutines are served in call order, even if requests overtake each other.
//  4. A try gets its own request. If the limit allows none, it waits for those
//     ahead of it, because only their outcome can tell "busy" from "Redis is down".
//  5. Readers have no limit, but keep one place in the Redis queue (see claim_places.go).
type gate struct {
	// These do not change.
	cfg     *config
	backend backend
	parent  Parent
	mode    Mode // Permit or Read

	mu      sync.Mutex // guards the following; locked before the mutex of a grant's Lock
	limit   int
	waiters waiterList // in call order
	tries   waiterList // tries that have no request yet, in call order

	permits  permitLists
	watchers map[*permit]struct{} // held permits whose holders have called Wanted
	toExtend map[*permit]struct{} // queued permits that have yet to see lastEnd change
	lastEnd  time.Time            // when the last waiter gives up, as of extendPlacesLocked
	sent     uint64               // number of permits requested; see waiter.predates
	grants   uint64               // number of permits that Redis has granted
	expired  int                  // pooled permits that have ended without a Release

	// Each of these is nil, or is closed when all withdrawals for that reason have ended.
	withdrawn [reasons]chan struct{}

	// For errors (see queue_gate_explain.go).
	lastErr error        // of the last request; nil if it was granted or refused
	holder  busy.Refusal // the last known holder
	updates uint64       // number of times that these two were set
	busyAt  uint64       // number of the last update whose holder was in the way of the waiters
}

func (g *gate) locked(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f()
}

func (g *gate) acquireFast(context.Context, Mode, *CallOptions, scope) *Hold { return nil }

func (g *gate) refuses(Mode) (full bool) {
	g.locked(func() { full = g.fullLocked() })
	return full
}

func (g *gate) unused() (unused bool) {
	g.locked(func() { unused = g.waiters.len+g.tries.len == 0 && g.roomLocked() == g.limit })
	return unused
}

// roomLocked returns how many more permits the limit allows. It can be negative after SetLimit.
func (g *gate) roomLocked() int {
	return g.limit - g.permits.count(trying, requesting, queued, held, pooled, ending)
}

// fullLocked reports whether goroutines of this process hold all the permits.
func (g *gate) fullLocked() bool { return g.permits.count(held, pooled) >= g.limit }

// enqueue never sends a request itself: w may be served by another one meanwhile.
func (g *gate) enqueue(_ context.Context, w *waiter) (sent bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	w.wake = make(chan struct{}, 1)
	w.blocked = w.firstRefusal != 0 // it has queued before
	w.firstRefusal = cmp.Or(w.firstRefusal, g.updates+1)
	if w.try {
		w.failAt = g.grants + uint64(g.permits.count(trying, requesting, queued, ending))
		w.sentBefore = g.sent
		g.tries.push(w)
	} else {
		g.waiters.push(w)
	}
	g.advanceLocked()
	return false
}

// requestForWaitersLocked starts as many requests as are allowed. They belong to f, if not nil.
func (g *gate) requestForWaitersLocked(f *followUps) {
	if g.roomLocked() <= 0 || g.mode == Read && g.permits.count(queued) > 0 {
		return
	}
	for w := range g.waiters.from(g.permits.count(requesting, queued)) {
		if g.roomLocked() <= 0 {
			return
		}
		g.requestLocked(w, f)
	}
}

// advanceLocked starts the requests that the limit allows. If goroutines remain
// blocked, it notifies observers and the holders that have called Wanted.
func (g *gate) advanceLocked() {
	g.extendPlacesLocked()
	g.requestForWaitersLocked(nil)
	if p := g.permits.oldest(queued); p != nil {
		p.askFor(g.waiters.first)
		p.claim.HurryLocked()
	}
	g.advanceTriesLocked()
	g.markBlockedLocked()
	if g.waiters.len > 0 && g.fullLocked() {
		// Record the holder now, because SetLimit or an expiry can make room without a release.
		g.recordOutcomeLocked(nil, g.asRefusalLocked(g.permits.oldest(held, pooled)))
		g.markBusyLocked()
		g.notifyWatchersLocked()
	}
}

// advanceTriesLocked starts the requests of tries, and fails the tries that cannot succeed.
func (g *gate) advanceTriesLocked() {
	for g.tries.len > 0 {
		w := g.tries.first
		first := g.permits.oldest(queued)
		switch {
		case g.roomLocked() > 0:
			g.tries.remove(w)
			g.requestLocked(w, nil)
		case g.fullLocked() || w.failAt <= g.grants || first != nil && first.isRefused():
			g.tries.remove(w)
			w.deliver(result{refusal: g.explainLocked(w).refusal})
		case first != nil: // its last request failed, but Redis may be back
			first.claim.SendLocked(w.ctx)
			return
		default:
			return
		}
	}
}

// markBlockedLocked marks the waiters that the requests in flight will not serve.
func (g *gate) markBlockedLocked() {
	for w := range g.waiters.from(g.permits.count(requesting)) {
		if w.blocked { // so are all behind it, except perhaps the newest
			g.waiters.last.block()
			return
		}
		w.block()
	}
}

func (w *waiter) block() {
	w.blocked = true
	w.markWaiting()
}

// recordGrantLocked records that a goroutine gets the grant of p.
func (g *gate) recordGrantLocked(p *permit) {
	// Others may have waited behind p, in Redis or for room. Moving p can make room, so look first.
	wasBusy := p.isRefused() || g.roomLocked() <= 0
	g.grants++
	if g.cfg.group.byKey() {
		g.moveLocked(p, ended)
	} else {
		g.moveLocked(p, held)
	}
	g.recordOutcomeLocked(nil, g.asRefusalLocked(p))
	if wasBusy {
		g.markBusyLocked()
	}
}

// recordFailureLocked records that the request of p was refused or has failed. It returns the
// result for a try, and fails the queued tries with it. The refusal of another try counts only for
// those that began before its request.
func (g *gate) recordFailureLocked(p *permit) result {
	err := p.last.err
	r := result{err: err, refusal: p.last.refusal, permanent: protocol.IsPermanent(err)}
	g.recordOutcomeLocked(err, r.refusal)
	if err == nil {
		g.markBusyLocked()
	}
	for w := g.tries.first; w != nil; w = g.tries.first {
		if err == nil && p.try != nil && !w.predates(p.number) {
			break
		}
		g.tries.remove(w)
		w.deliver(r)
	}
	return r
}

// keepWaitingLocked handles a request that will be retried after a refusal or an error.
func (g *gate) keepWaitingLocked(p *permit) {
	if p.state != queued {
		g.moveLocked(p, queued)
	}
	g.sortLocked(p)
	g.watchPlaceLocked(p)
	if g.mode == Read {
		g.keepOnePlaceLocked()
	}
	if p.findsFull() { // each holder blocks p, unless the refusal is stale
		g.hintWatchersLocked()
	}
}

// dequeue waits for the withdrawal of a request that it cancels, and then for all earlier ones.
// Those of canceled calls may take longer, so only a canceled call waits for them.
func (g *gate) dequeue(w *waiter, why reason) (served bool) {
	var before, after [reasons]chan struct{}
	g.locked(func() {
		served = w.served
		if !served {
			before = g.withdrawn
			g.removeLocked(w, why)
			after = g.withdrawn
		}
	})
	if after == before {
		return served
	}
	for _, done := range after[:why+1] { // unneeded comes before canceled
		if done != nil {
			<-done
		}
	}
	return served
}

// removeLocked removes w, and cancels the requests that are no longer needed.
func (g *gate) removeLocked(w *waiter, why reason) {
	w.result = g.explainGiveUpLocked(w)
	switch {
	case w.permit != nil:
		g.cancelLocked(w.permit, why)
	case w.listed && w.try:
		g.tries.remove(w)
	case w.listed:
		g.waiters.remove(w)
	}
	g.trimLocked(why)
}

// trimLocked cancels the requests that exceed the number of waiters or the limit.
// It picks the newest, which are last in the Redis queue. But follow-ups are ahead of a place.
func (g *gate) trimLocked(why reason) {
	needed := min(g.waiters.len, max(0, g.limit-g.permits.count(trying, held, pooled)))
	for g.permits.count(requesting, queued) > needed {
		last := g.permits.newest(requesting)
		if last == nil || last.followUps != nil {
			last = cmp.Or(g.permits.newest(queued), last)
		}
		g.cancelLocked(last, why)
	}
	g.advanceLocked()
}

// cancelLocked cancels p, and waits for its withdrawal in the background.
func (g *gate) cancelLocked(p *permit, why reason) {
	wait := p.leaveLocked(why)
	earlier := g.withdrawn[why]
	done := make(chan struct{})
	g.withdrawn[why] = done
	go func() {
		defer close(done)
		wait()
		if earlier != nil {
			<-earlier
		}
	}()
}

// setLimit changes the limit, including for requests that are in flight or queued.
func (g *gate) setLimit(limit int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.limit = limit
	g.trimLocked(unneeded)
	for _, state := range []permitState{queued, requesting} {
		for e := g.permits[state].Front(); e != nil; e = e.Next() {
			e.Value.(*permit).claim.UpdateLocked()
		}
	}
}
