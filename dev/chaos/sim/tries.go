package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

const (
	// A seed has crowds of tries if it leaves this remainder, and is not among the first. That
	// spares the earlier fixed seeds, so they still catch what they were chosen for.
	triesOneOf     = 7
	triesRemainder = 1
	firstTriesSeed = 7000
)

// drawTries decides whether p has crowds that only try, and draws them. Calls and holds are about
// as frequent and as long as requests, so tries begin while an outdated refusal is on its way.
func (p *Plan) drawTries() {
	if p.Seed < firstTriesSeed || p.Seed%triesOneOf != triesRemainder {
		return
	}
	r := rand.New(rand.NewPCG(p.Seed, 31))
	for range 2 {
		c := Crowd{
			Tries: true, At: time.Duration(r.Int64N(int64(p.span()))), Slot: AllSlots,
			Key:     r.IntN(keysOfRun), // often without the usual load, which would keep it busy
			Callers: max(10, 60/p.Processes),
			Delay:   pick(r, 0, 2*time.Millisecond, 40*time.Millisecond),
		}
		trip := roundTrip + 2*p.farthest() + p.awaitedLag() + c.Delay/2
		c.Hold = trip / pick[time.Duration](r, 1, 10)
		c.Within = trip * pick[time.Duration](r, 3, 10)
		p.Crowds = append(p.Crowds, c)
	}
}

// scheduleDelays slows the network during each crowd that has a Delay.
func (w *world) scheduleDelays() {
	for _, c := range w.plan.Crowds {
		if c.Delay == 0 {
			continue
		}
		from, to := w.began.Add(c.At), w.began.Add(c.At+c.Within)
		fault := &checker.Fault{
			Name: "late frames", Start: w.instant(from), End: w.instant(to), Key: checker.AllKeys,
			Effects: checker.DelaysMessages,
		}
		w.addFault(fault)
		w.linkFaults = append(w.linkFaults, &linkFault{
			slot: AllSlots, site: allSites, from: from, to: to, slow: c.Delay,
			fault: fault, world: w,
		})
	}
}

// watchOccupants records what s stores for the locks among names, for the model of refusals.
func (s *server) watchOccupants(names []string) {
	for key, name := range s.keys {
		if !slices.Contains(names, name) {
			continue
		}
		now := s.world.now()
		occupants, left := s.occupants(key)
		c := s.occupied[key]
		if c != nil && (c.Occupants != occupants || c.To < now) {
			c.To = min(c.To, now)
			c = nil
		}
		if c == nil && occupants != (checker.Occupants{}) {
			c = &checker.Occupancy{Key: key, From: now, Occupants: occupants}
			s.occupancies = append(s.occupancies, c)
		}
		if c != nil {
			c.To = now.Add(left + time.Millisecond) // servers count whole milliseconds
		}
		s.occupied[key] = c
	}
}

// occupants returns the holders and waiters of key on s, and the time until all have expired.
func (s *server) occupants(key int) (c checker.Occupants, left time.Duration) {
	id, left := s.holder(s.keys[key])
	switch id {
	case "warlock:readers":
		c.Readers = true
	case "warlock:permits":
		for _, left := range s.leases(key) {
			if left > -time.Millisecond {
				c.Permits++
			}
		}
	default:
		c.Writer = id
	}
	queue := s.keyOf(key, "queue")
	c.Waiters = s.redis.Mini.Exists(queue)
	return c, max(left, s.redis.Mini.TTL(queue))
}
