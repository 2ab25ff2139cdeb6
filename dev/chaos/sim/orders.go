package sim

import (
	"context"
	"math/rand/v2"
	"slices"
)

// In a run with orders, every key is an ID of a Keyed. Processes place an order: a call for all IDs
// of a site, without a deadline. Rivals keep each ID wanted until all orders are served. Some lock
// one ID, some lock several in one call, and some lock them one by one in byte order, as released
// versions do.
//
// A deadlock or a livelock keeps the load from ending. An order starves if it outlasts its rivals.

const (
	// A seed has orders if it leaves this remainder, and is not among the first. That spares the
	// earlier fixed seeds, so they still catch what they were chosen for.
	ordersOneOf     = 9
	ordersRemainder = 2
	firstOrdersSeed = 12_000

	rivalsPerKey = 2

	// A rival gets about one turn for each wait of an order. That needs about ten losses until its
	// share is large enough, and at most one wait for each ID between two losses. The factor
	// allows for turns that differ in length, as when a rival gives up.
	rivalOps = 8 * 10 * keysOfRun

	// fewRivalOps is for runs in which starvation is not checked.
	fewRivalOps = rivalOps / 10
)

// drawOrders decides whether p has orders. If so, all holds are about as short as the rivals', so
// that each rival's turns take about as long. Half of these runs have no faults.
func (p *Plan) drawOrders() {
	isChosen := p.Seed >= firstOrdersSeed && p.Seed%ordersOneOf == ordersRemainder
	p.Orders = isChosen && p.Seed < FirstAdversary && p.Limits == nil && !p.Acquire
	if !p.Orders {
		return
	}
	p.Hold = p.TTL / 20
	if p.Seed%2 == 0 {
		p.Faults = nil
	}
}

// checksStarvation reports whether no fault or minimum hold makes some turns far longer.
func (p *Plan) checksStarvation() bool { return len(p.Faults) == 0 && p.MinHold == 0 }

// runOrders starts p's order and its share of the rivals, unless p replaces a crashed process.
func (p *process) runOrders() {
	if !p.plan.Orders || p.number >= p.plan.Processes {
		return
	}
	for n := p.number; n < rivalsPerKey*keysOfRun; n += p.plan.Processes {
		p.load.Go(func() { p.runRival(n) })
	}
	if p.profile != plain || p.uses.MaxWait > 0 { // it may starve, or give up
		return
	}
	p.orders.Add(1)
	p.load.Go(func() {
		defer p.orders.Add(-1)
		r := p.newRand(uint64(p.number), 14)
		if !p.sleep(between(r, p.plan.TTL/50, p.plan.TTL/5)) {
			return
		}
		c := p.chooseForRival(r, r.IntN(keysOfRun))
		s := p.newMultiLock(c, rivalGoroutine(p.plan, -1), func(key int) bool { return key < keysOfRun })
		s.run()
		if a := s.attempts[0]; p.plan.checksStarvation() && p.rivalsTired.Load() {
			a.RecordProblem("the call for several IDs was served only after its rivals had stopped")
			a.record()
		}
	})
}

// rivalGoroutine returns the goroutine number of rival n, or of the order if n is -1. They follow
// those of any crowd.
func rivalGoroutine(p *Plan, n int) int { return p.Goroutines + 1000 + n }

// runRival locks its own key, alone or with others, for as long as an order waits.
func (p *process) runRival(n int) {
	r := p.newRand(uint64(p.number), uint64(n), 15)
	own, g := n%keysOfRun, rivalGoroutine(p.plan, n)
	ops := fewRivalOps
	if p.plan.checksStarvation() {
		ops = rivalOps
	}
	for range ops {
		if !p.sleep(between(r, 1, roundTrip)) || p.orders.Load() == 0 {
			return
		}
		c, other := p.chooseForRival(r, own), r.IntN(keysOfRun)
		switch kind := r.IntN(10); {
		case kind == 0:
			p.newMultiLock(c, g, func(key int) bool { return key == own || key == other }).run()
		case kind == 1 && p.profile == plain:
			p.lockInOrder(c, g, slices.Compact([]int{min(own, other), max(own, other)}))
		default:
			p.runChoices(c, r, r, g)
		}
	}
	p.rivalsTired.Store(true)
}

// chooseForRival draws a short hold of key that has no deadline.
func (p *process) chooseForRival(r *rand.Rand, key int) choices {
	hold := between(r, p.plan.TTL/100, p.plan.TTL/50)
	return choices{method: lockBlocking, key: key, hold: hold, do: r.IntN(2) == 0}
}

// lockInOrder locks keys one after another, and keeps each while it waits for the next.
func (p *process) lockInOrder(c choices, g int, keys []int) {
	c.key = keys[0]
	a := p.newAttempt(c, g)
	a.Called = p.now()
	granted, err := a.lock(context.WithValue(p.ctx, opNumber{}, a.Number), c)
	if !granted {
		a.refused(err, c)
		return
	}
	a.granted(a.Lease())
	if len(keys) > 1 {
		p.lockInOrder(c, g, keys[1:])
	} else {
		a.hold(c)
	}
	a.unlock(c)
}
