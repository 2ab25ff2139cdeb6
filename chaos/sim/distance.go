package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/warlock-go/warlock/chaos/judge"
)

// drawDistances puts the servers of a quorum at unequal distances, in a third of
// the runs. It has its own source of chance, so it changes nothing else of a plan.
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
}

// distance returns the additional one-way delay between a slot and a site.
func (p *Plan) distance(slot, site int) time.Duration {
	if p.Distances == nil {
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
