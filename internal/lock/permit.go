package lock

import (
	"container/list"
	"time"
)

// A permit is one acquisition at a gate, from its request to its release.
// It is the Parent of a Lock of its own. The gate's mutex
// guards the fields, unless their comments say otherwise.
type permit struct {
	gate      *gate
	lock      Lock
	waiter    waiter     // the only waiter of lock, whose mu guards it until it is served
	try       *waiter    // the try that gets the result; if nil, the gate's first waiter does
	followUps *followUps // not nil while its first request is one of these
	number    uint64     // among the permits that the gate has requested

	state        permitState
	since        time.Time     // when the state began, in real time
	element      *list.Element // in the gate's list for the state
	abandonTimer *time.Timer   // set if a canceled request is still in flight
	outcomes     uint64        // number of outcomes that the gate has handled
	poller       poller
	refused      bool // the last request was refused
	permitsHeld  int  // according to that refusal
}

type permitState int

const (
	ended      permitState = iota // in no list
	trying                        // the request of a try is in flight
	requesting                    // the first request for a waiter is in flight
	queued                        // that request was refused or failed, and is being retried
	held                          // by a goroutine that will release this very permit
	pooled                        // by a caller of Acquire, so any Release may take it
	ending                        // its release or withdrawal is in flight

	permitStates
)

// moveLocked changes the state of p.
func (g *gate) moveLocked(p *permit, to permitState) {
	if p.element != nil {
		g.permits[p.state].Remove(p.element)
	}
	delete(g.toExtend, p)
	if p.followUps != nil {
		p.followUps.endOneLocked()
		p.followUps = nil
	}
	p.since = time.Now()
	p.state = to
	p.element = nil
	if to != ended {
		p.element = g.permits[to].PushBack(p)
	} else if p.abandonTimer != nil {
		p.abandonTimer.Stop()
	}
}

// requestLocked starts the request for a new permit, at the position of f in the Redis
// queue, or at its end if f is nil. Client hooks see w's context.
func (g *gate) requestLocked(w *waiter, f *followUps) {
	g.sent++
	p := &permit{gate: g, number: g.sent}
	p.waiter = waiter{
		mode: g.mode, try: w.try, ctx: w.ctx, opts: w.opts, enclosing: w.enclosing, firstRefusal: 1,
	}
	p.lock.bind(g.cfg, w.opts, g.backend, p)
	if g.mode == Permit {
		p.lock.limit = g.limit
	}
	if w.try {
		p.try = w
		w.permit = p
		g.moveLocked(p, trying)
	} else {
		g.moveLocked(p, requesting)
	}
	var position int64
	if f != nil {
		p.followUps = f
		f.sent++
		position = f.position
	}
	l := &p.lock
	var do []action
	l.locked(func() {
		do = l.applyLocked(l.state.onEnqueue(&p.waiter, nil))
		l.state.pending.position = position
		l.prepareSleepLocked(&p.waiter)
	})
	l.start(w.ctx, do)
}

// grant returns the grant of a permit that has one.
func (p *permit) grant() *grant { return p.waiter.result.hold.grant }

func (p *permit) afterEvent() {
	p.gate.locked(func() { p.gate.updateLocked(p) })
	p.gate.parent.afterEvent()
}

// outcome returns the result of p's request if that is final, and otherwise the
// error or refusal of its last attempt. isNew is false if it has returned that
// attempt before. It also updates p.refused and p.permitsHeld.
func (p *permit) outcome() (r result, final, isNew bool) {
	l := &p.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	r = p.waiter.result
	if p.waiter.served {
		return r, true, true
	}
	r.err = l.last.err
	r.refusal = l.last.refusal
	isNew = l.last.outcomes > p.outcomes
	p.outcomes = l.last.outcomes
	p.refused = r.err == nil
	p.permitsHeld = 0
	if p.refused {
		p.permitsHeld = r.refusal.permits
	}
	return r, false, isNew
}

// explain returns why p has not been granted, for a goroutine that gives up.
func (p *permit) explain() (refusal, error) {
	w := waiter{mode: Permit, firstRefusal: 1}
	p.lock.locked(func() { p.lock.explainGiveUpLocked(&w) })
	return w.result.refusal, w.result.err
}

// lost reports whether the lease of a held permit has ended.
func (p *permit) lost() bool {
	p.lock.mu.Lock()
	defer p.lock.mu.Unlock()
	return p.grant().finished
}

// cancel withdraws the request of p, whose state is ending. A request in flight
// counts against the limit until its reply, but for at most replyTimeout.
func (p *permit) cancel() {
	g := p.gate
	l := &p.lock
	l.caller().giveUp(&p.waiter)
	g.locked(func() {
		g.updateLocked(p)
		if p.state == ending {
			p.abandonTimer = time.AfterFunc(l.cfg.replyTimeout(), func() {
				l.dispatch(func(do []action) []action {
					return l.state.onAbandoned(l.state.pending, do)
				})
			})
		}
	})
}

// afterWanted has the holder of p notified when a goroutine is blocked at the gate.
func (p *permit) afterWanted() {
	g := p.gate
	g.locked(func() {
		if p.state != held && p.state != pooled {
			return
		}
		if g.watchers == nil {
			g.watchers = make(map[*permit]struct{})
		}
		g.watchers[p] = struct{}{}
		g.advanceLocked()
		if first := g.oldest(queued); first != nil && first.permitsHeld >= g.limit {
			p.hint()
		}
	})
}

// hint makes p ask Redis whether it blocks a waiter. It returns false if its
// holder has already been notified.
func (p *permit) hint() (watching bool) {
	p.lock.mu.Lock()
	defer p.lock.mu.Unlock()
	p.grant().hintLocked()
	return p.grant().watch.hold != nil
}

// retryNowLocked sends p's next request, unless one is in flight. p.lock.mu must be held.
func (p *permit) retryNowLocked() {
	if l := &p.lock; l.state.pending != nil {
		p.poller.slowed = false
		l.start(p.waiter.ctx, l.state.onRetryDue(l.state.pending, nil))
	}
}

// beforeRelease records that the holder of p is releasing it. The release waits for
// that of an earlier ID, if SetLimit has replaced one.
func (p *permit) beforeRelease() <-chan struct{} {
	g := p.gate
	g.locked(func() {
		if p.state == held {
			g.recordOutcomeLocked(nil, g.asRefusalLocked(p))
			g.moveLocked(p, ending)
			delete(g.watchers, p)
		}
	})
	return p.waiter.result.cleanedUp
}

// onLimitChangedLocked repeats a request that Redis has recorded with another
// limit. p.lock.mu must be held.
func (p *permit) onLimitChangedLocked(do []action) []action {
	pending := p.lock.state.pending
	if pending == nil || pending.remote.id == "" || pending.limit == p.lock.limit {
		return do
	}
	pending.signaled = true // in case a request is in flight
	return p.lock.state.onRetryDue(pending, do)
}
