package lock

// A waiter that no message wakes has to poll, several times a second. A gate may have
// thousands of requests in the queue, and Redis grants them in order. So only the first of them
// polls that often, and the others ask as rarely as a waiter that gets messages. Each grant
// makes two of them ask at once, so many free permits are still found in few round trips.

// A poller is what a permit knows of that. The mu of the permit's Lock guards it.
type poller struct {
	place   int64 // in the queue in Redis, as the gate has ranked it; also guarded by the gate
	follows bool  // another request of the gate is ahead in the queue
	needed  bool  // no message will announce its grant
	slowed  bool  // its next request comes later than a poll would
}

// polls records whether a request needs to poll, and reports whether it should.
func (p *poller) polls(needed bool) bool {
	p.needed, p.slowed = needed, needed && p.follows
	return needed && !p.follows
}

// rankLocked keeps the queued requests in the order of their places.
func (g *gate) rankLocked(p *permit) {
	l, list := &p.lock, &g.permits[queued]
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.claim != nil && l.claim.place != p.poller.place {
		p.poller.place = l.claim.place
		list.MoveToBack(p.element)
		for e := p.element.Prev(); e != nil; e = p.element.Prev() {
			if e.Value.(*permit).poller.place <= p.poller.place {
				break
			}
			list.MoveBefore(p.element, e)
		}
	}
	p.poller.follows = list.Front() != p.element
}

// lead makes p, the first request of the gate in the queue, poll if it needs to.
func (p *permit) lead() {
	p.lock.locked(func() {
		if p.poller.follows = false; p.poller.slowed {
			p.repeatLocked()
		}
	})
}

// spreadPollsLocked makes two more requests ask at once, if granted had to poll.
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
				p.repeatLocked()
				left--
			}
		})
	}
}
