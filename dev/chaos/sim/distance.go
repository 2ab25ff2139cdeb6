package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// drawDistances gives a quorum's servers unequal latencies in a third of the
// runs: one server is near, and a round trip to the others takes up to TTL/25. It
// uses a separate random source, so that other runs are unaffected.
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
		p.planBursts()
	}
}

// planBursts changes the load so that releases and new requests cross in flight.
// Servers then see different first waiters and hand the lock to different processes.
// That needs a short queue, so about one op begins per burst. Processes in even slots
// are near all servers, so their requests overtake others.
func (p *Plan) planBursts() {
	p.Burst = p.TTL/15 + 20*p.farthest() // longer than a lease may be on a bare majority
	p.Regions, p.Keys, p.Goroutines = true, 1, 1
	p.Processes, p.Ops = max(p.Processes, 4), 3*p.Ops
	p.Hold, p.Pause = p.Burst/2, time.Duration(p.Processes)*p.Burst*3/2
	p.Beat, p.MinHold = 0, 0
}

// untilBurst lengthens the random duration d to end within the farthest distance
// after a multiple of Burst. It returns d if the plan has no bursts.
func (w *world) untilBurst(d time.Duration) time.Duration {
	burst := w.plan.Burst
	if burst == 0 {
		return d
	}
	return d + burst - (time.Since(w.began)+d)%burst + d%w.plan.farthest()
}

// distance returns the additional one-way delay between a slot and a site.
func (p *Plan) distance(slot, site int) time.Duration {
	if p.Distances == nil || p.Burst > 0 && slot%2 == 0 {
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
	case p.Burst > 0:
		return fmt.Sprintf(" at distances of %v, rotated for odd slots, with a burst every %v",
			p.Distances, p.Burst)
	case p.Regions:
		return fmt.Sprintf(" at distances of %v, rotated for each process", p.Distances)
	}
	return fmt.Sprintf(" at distances of %v", p.Distances)
}
