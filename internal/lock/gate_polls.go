package lock

// A poller limits how often a permit's request polls when notifications are
// unavailable. A gate may have thousands of requests in the Redis queue, which
// grants them in order. So only the first polls several times a second, and the
// others just refresh their positions. Each grant makes two more retry at once,
// so many free permits are still found in a few round trips.
//
// The mu of the permit's Lock guards the fields.
type poller struct {
	position int64 // in the Redis queue, as of the last sortLocked; also guarded by the gate
	behind   bool  // another request of the gate is ahead in the queue
	needed   bool  // no notification will announce its grant
	slowed   bool  // it should poll, but does not because it is behind
}

// shouldPoll records whether the request needs to poll, and reports whether it may.
func (p *permit) shouldPoll(needed bool) bool {
	p.poller.needed = needed
	p.poller.slowed = needed && p.poller.behind
	return needed && !p.poller.behind
}

// sortLocked moves p within the list of queued permits to match its position in Redis.
func (g *gate) sortLocked(p *permit) {
	l := &p.lock
	list := &g.permits[queued]
	l.mu.Lock()
	defer l.mu.Unlock()
	if pending := l.state.pending; pending != nil && pending.position != p.poller.position {
		p.poller.position = pending.position
		list.MoveToBack(p.element)
		for e := p.element.Prev(); e != nil; e = p.element.Prev() {
			if e.Value.(*permit).poller.position <= p.poller.position {
				break
			}
			list.MoveBefore(p.element, e)
		}
	}
	p.poller.behind = list.Front() != p.element
}

// becomeFirst lets p, which is now the gate's first request in the queue, poll. From
// now on it asks on behalf of w, the first waiter.
func (p *permit) becomeFirst(w *waiter) {
	p.lock.locked(func() {
		p.waiter.opts = w.opts
		p.waiter.enclosing = w.enclosing
		p.poller.behind = false
		if p.poller.slowed {
			p.retryNowLocked()
		}
	})
}

// spreadPollsLocked makes two slowed requests retry at once, if granted had to poll.
func (g *gate) spreadPollsLocked(granted *permit) {
	left := 0
	granted.lock.locked(func() {
		if granted.poller.needed {
			left = 2
		}
	})
	for e := g.permits[queued].Front(); e != nil && left > 0; e = e.Next() {
		p := e.Value.(*permit)
		p.lock.locked(func() {
			if p.poller.slowed {
				p.retryNowLocked()
				left--
			}
		})
	}
}
