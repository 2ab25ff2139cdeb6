package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/warlock-go/warlock/chaos/judge"
)

// drawDistances puts the servers of a quorum at unequal distances, in a third of
// the runs. It has its own source of chance, so the other runs stay the same.
// One server is near. A round trip to another takes up to a 25th of the ttl.
func (p *Plan) drawDistances() {
	r := rand.New(rand.NewPCG(p.Seed, 53))
	if r.IntN(3) != 0 {
		return
	}
	farthest := [...]time.Duration{p.TTL / 500, p.TTL / 100, p.TTL / 50}[r.IntN(3)]
	p.Distances, p.Regions = make([]time.Duration, p.Sites), r.IntN(2) == 0
	sites := r.Perm(p.Sites)
	p.Distances[sites[0]] = farthest
	for _, site := range sites[2:] {
		if r.IntN(2) == 0 {
			p.Distances[site] = time.Duration(r.Int64N(int64(farthest)))
		}
	}
	if r.IntN(3) == 0 {
		p.planRushes()
	}
}

// planRushes changes the load so that releases and new requests cross on their
// way. Servers then see different first waiters, and hand the lock to different
// processes. That needs a short queue, so about one op begins in each rush.
// Processes in even slots are near all servers, so their requests overtake others.
func (p *Plan) planRushes() {
	p.Rush = p.TTL/15 + 20*p.farthest() // longer than a lease may be on a bare majority
	p.Regions, p.Keys, p.Goroutines = true, 1, 1
	p.Processes, p.Ops = max(p.Processes, 4), 3*p.Ops
	p.Hold, p.Pause = p.Rush/2, time.Duration(p.Processes)*p.Rush*3/2
	p.Beat, p.MinHold = 0, 0
}

// untilRush lengthens the random duration d so that it ends within the farthest
// distance after a multiple of Rush. It returns d if the plan has no rushes.
func (w *world) untilRush(d time.Duration) time.Duration {
	rush := w.plan.Rush
	if rush == 0 {
		return d
	}
	return d + rush - (time.Since(w.began)+d)%rush + d%w.plan.farthest()
}

// distance returns the additional one-way delay between a slot and a site.
func (p *Plan) distance(slot, site int) time.Duration {
	if p.Distances == nil || p.Rush > 0 && slot%2 == 0 {
		return 0
	}
	if p.Regions {
		site += slot
	}
	return p.Distances[site%p.Sites]
}

// farthest returns the longest of the distances.
func (p *Plan) farthest() time.Duration {
	if p.Distances == nil {
		return 0
	}
	return slices.Max(p.Distances)
}

// distances describes the distances for Plan.String.
func (p *Plan) distances() string {
	switch {
	case p.Distances == nil:
		return ""
	case p.Rush > 0:
		return fmt.Sprintf(" at distances of %v, rotated for odd slots, with a rush every %v",
			p.Distances, p.Rush)
	case p.Regions:
		return fmt.Sprintf(" at distances of %v, rotated for each process", p.Distances)
	}
	return fmt.Sprintf(" at distances of %v", p.Distances)
}

// noteShortfalls records which servers of a quorum lack the lease that o holds.
func (p *process) noteShortfalls(o *judge.Op) {
	if !p.plan.Quorum || o.ID == "" || p.dead.Load() {
		return
	}
	for _, s := range p.servers {
		if id, _ := s.redis.Mini.Get(p.keys[o.Key]); id != o.ID {
			p.recorder.Shortfall(judge.Shortfall{ID: o.ID, Key: o.Key, Server: s.number, At: p.now()})
		}
	}
}
