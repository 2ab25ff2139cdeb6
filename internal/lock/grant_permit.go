package lock

import (
	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/lease"
)

// This file has what a gate does with the permits that Redis has granted. Each such grant gets a
// Lock of its own, which renews and releases it, and at which nobody ever waits. That Lock calls
// the permit without its own mutex, because the gate's is locked first.

// startGrantLocked starts the grant of p, and returns a result with the hold for w. If w is nil, it
// has the grant released instead.
func (p *permit) startGrantLocked(granted *claim.Grant, w *waiter) (r result) {
	g := p.gate
	l := &Lock{permit: p}
	l.bind(g.cfg, p.asker.Load(), g.backend, g.parent)
	l.mu.Lock()
	defer l.mu.Unlock()
	p.grant = l.newGrantLocked(granted, g.mode, w)
	if w == nil {
		l.performLocked(l.state.onGranted(p.grant, nil))
		return r
	}
	l.state.onAdopted(p.grant)
	r.path = p.grant.path()
	r.hold = l.addHolderLocked(p.grant, w.opts, unscoped)
	return r
}

// updateLocked follows each event of the grant's Lock. It moves p if the lease or release is over.
func (p *permit) updateLocked() {
	l := p.grant.lock
	switch p.state {
	case held, pooled:
		var lost bool
		l.locked(func() { lost = p.grant.finished })
		if lost {
			p.onLostLocked()
		}
	case ending:
		if l.unused() {
			p.gate.moveLocked(p, ended)
		}
	}
	p.gate.advanceLocked()
}

// onLostLocked handles a held permit whose lease has ended. If it is pooled, the next
// Release stands for it, so that valid leases stay with their holders.
func (p *permit) onLostLocked() {
	g := p.gate
	if !g.cfg.NoRenewal {
		g.permits[p.state].MoveToFront(p.element)
		return
	}
	if p.state == pooled { // it may never be released
		g.expired++
		go p.grant.firstHold.expire()
	}
	g.moveLocked(p, ended)
	delete(g.watchers, p)
}

// putPooled makes p, which Acquire has obtained, available to any call of Release.
func (p *permit) putPooled() {
	p.gate.locked(func() {
		p.gate.moveLocked(p, pooled)
		p.updateLocked()
	})
}

// takePooled returns the hold for Release to end: one whose lease was lost, or
// else the oldest. It returns an error if that one has expired, or there is none.
func (g *gate) takePooled() (*Hold, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.expired > 0 {
		g.expired--
		return nil, lease.ErrExpired
	}
	p := g.permits.oldest(pooled)
	if p == nil {
		return nil, errUnlocked[Permit]
	}
	g.moveLocked(p, held)
	return &p.grant.firstHold, nil
}

// beforeRelease records that the holder of p is releasing it.
func (p *permit) beforeRelease() {
	g := p.gate
	g.locked(func() {
		if p.state == held {
			g.recordOutcomeLocked(nil, g.asRefusalLocked(p))
			if g.roomLocked() <= 0 {
				g.markBusyLocked()
			}
			g.moveLocked(p, ending)
			delete(g.watchers, p)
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
		if first := g.permits.oldest(queued); first != nil && first.findsFull() {
			p.grant.hint()
		}
	})
}

// notifyWatchersLocked tells the holders that have called Wanted that they block a goroutine.
func (g *gate) notifyWatchersLocked() {
	for p := range g.watchers {
		p.grant.lock.locked(p.grant.notifyWatcherLocked)
	}
	clear(g.watchers)
}

// hintWatchersLocked makes those holders ask Redis whether they block a waiter.
func (g *gate) hintWatchersLocked() {
	for p := range g.watchers {
		if watching := p.grant.hint(); !watching {
			delete(g.watchers, p)
		}
	}
}
