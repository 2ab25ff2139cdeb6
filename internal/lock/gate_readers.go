package lock

// The readers at a gate wait in one place in the Redis queue, because thousands of places would
// saturate the server. But each needs a grant of its own. So when their place is granted, it
// becomes the leader: the other readers send requests with its position, and those are its
// followers. They are ahead of every writer that has queued since, and join the leader at once.
//
// The leader's grant is withheld until each follower has had a reply, has failed or is canceled.
// Its reader could otherwise release it before they arrive, and a writer would pass them all.

// leadReadersLocked handles the grant of the readers' place p.
func (g *gate) leadReadersLocked(p *permit) {
	g.moveLocked(p, withheld)
	g.requestForWaitersLocked(p)
}

// serveWithheldLocked serves the withheld grants that have no followers left.
func (g *gate) serveWithheldLocked() {
	for e := g.permits[withheld].Front(); e != nil; {
		p := e.Value.(*permit)
		e = e.Next()
		if p.followers == 0 {
			p.lock.locked(p.grant().startHoldLimitsLocked)
			g.serveLocked(p)
		}
	}
}
