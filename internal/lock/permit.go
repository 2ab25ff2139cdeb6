package lock

import (
	"container/list"
	"time"
)

// A permit is one acquisition of a Semaphore, from its request to its release. It has a Lock
// of its own, the same as Acquire makes with a limit. The mu of the gate guards the fields.
type permit struct {
	gate    *gate
	lock    Lock
	request waiter  // stands in the line of lock, whose mu guards it until it is served
	try     *waiter // gets the outcome; nil: the first waiter of the gate does

	state   permitState
	since   time.Time     // when the state began, in real time
	element *list.Element // in the gate's list for the state
	overdue *time.Timer   // abandons a cancelled request; nil: there is none
	answers uint64        // how many outcomes of its requests the gate has handled
	poller  poller
	refused bool // Redis has answered the last request with no
	found   int  // how many permits were held then
}

type permitState int

const (
	ended  permitState = iota // in no list
	trying                    // the request of a try is in flight
	asking                    // the first request for a waiter is in flight
	queued                    // that was refused or has failed, and is repeated
	held                      // by a goroutine that will release this very permit
	kept                      // by a caller of Acquire, so any Release may take it
	ending                    // its release, or the end of its request, is in flight

	permitStates
)

// moveLocked changes the state of p.
func (g *gate) moveLocked(p *permit, to permitState) {
	if p.element != nil {
		g.permits[p.state].Remove(p.element)
	}
	p.since = time.Now()
	if p.state, p.element = to, nil; to != ended {
		p.element = g.permits[to].PushBack(p)
	} else if p.overdue != nil {
		p.overdue.Stop()
	}
}

// requestLocked starts the request for a new permit. Hooks see the context of w.
func (g *gate) requestLocked(w *waiter, state permitState) {
	p := &permit{gate: g, request: waiter{mode: Permit, try: w.try, call: call{came: 1}}}
	p.request.ctx = w.ctx
	if w.try {
		p.try = w
	}
	if w.visit != nil {
		p.request.visit = new(visit)
	}
	l := &p.lock
	l.site, l.limit, l.permit, l.rests = g.lock.site, g.limit, p, p.update
	g.moveLocked(p, state)
	var do []order
	l.locked(func() {
		do = l.serveLocked(l.enter(&p.request, nil))
		l.sleepLocked(&p.request)
	})
	l.carryOut(w.ctx, do)
}

// update passes on to the gate what has happened to the Lock of p.
func (p *permit) update() {
	p.gate.lock.locked(func() { p.gate.updateLocked(p) })
}

// result returns the state of the request, and whether it has an outcome that is new.
// If the request goes on, problem and refusal are those of its last attempt.
func (p *permit) result() (c call, answered bool) {
	l := &p.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	if c = p.request.call; c.served {
		return c, true
	}
	c.problem, c.refusal = l.problem, l.refusal
	answered, p.answers = l.answers > p.answers, l.answers
	if p.refused, p.found = l.problem == nil, 0; p.refused {
		p.found = l.refusal.permits
	}
	return c, answered
}

// explain returns why the request has not been granted, for a goroutine that gives up.
func (p *permit) explain() (r refusal, problem error) {
	w := waiter{mode: Permit, call: call{came: 1}}
	p.lock.locked(func() { p.lock.tellLastLocked(&w) })
	return w.refusal, w.problem
}

// lost reports whether the lease of a held permit has ended.
func (p *permit) lost() bool {
	p.lock.mu.Lock()
	defer p.lock.mu.Unlock()
	return p.request.hold.grant.spent
}

// cancel ends the request of p, which is in the state ending. A request in flight counts
// against the limit until it is answered, but not for longer than a grant could last.
func (p *permit) cancel() {
	g, l := p.gate, &p.lock
	l.giveUp(&p.request)
	g.lock.locked(func() {
		if g.updateLocked(p); p.state == ending {
			p.overdue = time.AfterFunc(l.answerTime(), func() {
				l.happens(func(do []order) []order { return l.abandon(l.claim, do) })
			})
		}
	})
}

// watch has the holder of p notified when a goroutine is blocked at the gate.
func (p *permit) watch() {
	g := p.gate
	g.lock.locked(func() {
		if p.state != held && p.state != kept {
			return
		}
		if g.watchers == nil {
			g.watchers = make(map[*permit]struct{})
		}
		g.watchers[p] = struct{}{}
		g.advanceLocked()
		if first := g.oldest(queued); first != nil && first.found >= g.limit {
			p.hint()
		}
	})
}

// hint makes the holder of p ask Redis whether it blocks a waiter. It reports false if the holder
// was notified before.
func (p *permit) hint() (watching bool) {
	l := &p.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	p.request.hold.grant.watch.hinted = true
	l.updateWatcherLocked()
	return l.watcher != nil
}

// repeatLocked sends the next request of p now, unless one is in flight. It needs the mu of
// the permit's Lock.
func (p *permit) repeatLocked() {
	if l := &p.lock; l.claim != nil {
		p.poller.slowed = false
		l.carryOut(p.request.ctx, l.again(l.claim, nil))
	}
}

// beginRelease records that the holder of p releases it.
func (p *permit) beginRelease() {
	g := p.gate
	g.lock.locked(func() {
		if p.state == held {
			g.noteLocked(nil, g.ownLocked(p))
			g.moveLocked(p, ending)
			delete(g.watchers, p)
		}
	})
}

// applyLimitLocked repeats a request that Redis has recorded with another limit.
func (l *Lock) applyLimitLocked(do []order) []order {
	c := l.claim
	if c == nil || c.id == "" || c.limit == l.limit {
		return do
	}
	c.called = true // in case a request is in flight
	return l.again(c, do)
}
