package sim

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// From seed FirstAdversary on, an adversary controls the network for the first part of each
// run. It attacks the rule that any request may arrive at any later time, and twice:
//
//   - The world is small, and each process always has bad paths to a minority of the servers,
//     so that a bare majority is the usual case. On a bad path it holds frames back or
//     drops them.
//   - It keeps a copy of each request, and delivers some copies at random.
//   - It looks ahead: it runs copies on their server, checks the invariants, and undoes them
//     unless one broke. So one run covers nearly all times at which a request could arrive.
const FirstAdversary = 10_000_000_000

// An Attack is the adversary's part of a Plan.
type Attack struct {
	For       time.Duration // how long the adversary controls the network
	Longest   time.Duration // longest time for which it holds a frame back
	Timeout   time.Duration // the clients' read timeout
	Elsewhere float64       // how often it holds a frame back on a good path, relative to a bad one
	Cuts      float64       // fraction of bad paths that drop all frames
	Resets    float64       // fraction of held requests whose link breaks at once
	Strays    float64       // fraction of copies that it delivers at a random time
	Returns   bool          // it holds back all vote returns, which are rare, on any path
	Twice     bool          // it also delivers copies of requests that have arrived
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

// between draws a duration whose logarithm is uniform, so that all scales occur.
func between(r *rand.Rand, least, most time.Duration) time.Duration {
	return time.Duration(float64(least) * math.Pow(float64(most)/float64(least), r.Float64()))
}

// newAttackPlan returns the plan of a seed that has an adversary.
func newAttackPlan(seed uint64) *Plan {
	r, ttl := rand.New(rand.NewPCG(seed, 0)), time.Second
	p := &Plan{
		Seed: seed, TTL: ttl, Sites: pick(r, 1, 3, 3, 3, 5), Keys: pick(r, 1, 1, 1, 2),
		FirstKey: r.IntN(3), Processes: 2 + r.IntN(2), Goroutines: pick(r, 1, 1, 3), Ops: 3,
		Hold: pick(r, ttl/200, ttl/5, 2*ttl), Reads: pick(r, 0, 0, 0.5, 0.8),
		Extends: pick(r, 0, 0.5, 1), Retention: pick(r, 0, 0, 0, ttl/3),
		MinHold: pick(r, 0, 0, 0, ttl/5), Observed: r.IntN(4) == 0,
	}
	p.Pause = p.Hold / pick[time.Duration](r, 1, 10)
	p.Attack = &Attack{
		Longest: min(3*ttl, p.Hold*pick[time.Duration](r, 2, 10, 100)),
		Timeout: pick(r, ttl/4, ttl, 3*ttl), Elsewhere: pick(r, 0, 0.1, 0.3),
		Cuts: pick(r, 0, 0.3, 1), Resets: pick(r, 0, 0, 0.5), Strays: pick(r, 0, 0.2, 0.6),
		Returns: r.IntN(2) == 0, Twice: r.IntN(2) == 0,
	}
	p.Attack.For = 3*p.Hold + 3*p.Attack.Longest
	if p.Quorum = p.Sites > 1; !p.Quorum {
		p.Limits, p.MixedLocks = pick(r, nil, []int{2}), r.IntN(2) == 0
		p.Acquire, p.Goroutines = r.IntN(3) == 0, 1+r.IntN(4)
		return p
	}
	if p.Persistent = r.IntN(3) > 0; !p.Persistent {
		p.RunIDs = r.IntN(2) == 0
		site := r.IntN(p.Sites)
		for range r.IntN(3) {
			at := time.Duration(r.Int64N(int64(p.Attack.For)))
			p.Faults = append(p.Faults, Fault{Kind: RestartEmpty, Site: site, At: at, For: 1})
		}
	}
	return p
}

// An adversary carries out an Attack.
type adversary struct {
	*world
	*Attack
	spells [][]spell // by slot

	// Used only by the scheduler's goroutine.
	rng   *rand.Rand
	tried map[serverKey]string // the situation in which copies were last tried

	mu     sync.Mutex            // guards the fields below
	copies map[*server][]*stray  // oldest first
	paths  map[[3]int]*rand.Rand // by slot, site and direction; links are dialed in any order
}

// A spell is a period in which a process has bad paths to some sites.
type spell struct {
	sites []int
	to    time.Time
}

// A stray is the copy of a request.
type stray struct {
	script
	sent    time.Time
	arrived bool
}

// startAdversary starts the plan's Attack, if any.
func (w *world) startAdversary() {
	if w.plan.Attack == nil {
		return
	}
	a := &adversary{
		world: w, Attack: w.plan.Attack, rng: w.newRand(10), tried: make(map[serverKey]string),
		copies: make(map[*server][]*stray), paths: make(map[[3]int]*rand.Rand),
	}
	fault := &checker.Fault{
		Name: "adversary", Start: w.now(), End: w.now().Add(time.Hour), Key: checker.AllKeys,
		Effects: checker.DelaysMessages | checker.LosesMessages,
	}
	if a.Twice || a.Strays > 0 {
		fault.Effects |= checker.RepeatsRequests
	}
	for slot := range w.plan.Processes {
		a.spells = append(a.spells, a.drawSpells(slot, fault))
	}
	w.addFault(fault)
	if len(w.plan.Faults) > 0 { // a new quorum that loses data may be taken for new again
		for _, s := range w.servers {
			s.apply("SET", s.epochKey(), s.run.id+" 0 1000", "EX", "3600")
		}
	}
	w.adversary = a
}

// drawSpells draws the spells of a slot. The path to a single server is bad half of the time.
func (a *adversary) drawSpells(slot int, fault *checker.Fault) (spells []spell) {
	for at := a.began; at.Before(a.began.Add(a.For)); {
		s := spell{
			sites: a.rng.Perm(max(2, a.plan.Sites))[:max(1, a.plan.minority())],
			to:    at.Add(between(a.rng, a.Longest/10, 2*a.Longest)),
		}
		for _, site := range s.sites {
			if a.rng.Float64() < a.Cuts {
				a.linkFaults = append(a.linkFaults, &linkFault{
					slot: slot, site: site, from: at, to: s.to, partitioned: true,
					fault: fault, world: a.world,
				})
			}
		}
		spells, at = append(spells, s), s.to
	}
	return spells
}

// interceptLocked copies a frame's requests, and reports whether it has held the frame back.
// A link keeps its order, but a request outlives the client's end of it.
func (a *adversary) interceptLocked(e end, p []byte) bool {
	now, spells := time.Now(), a.spells[e.process.slot]
	i := slices.IndexFunc(spells, func(s spell) bool { return now.Before(s.to) })
	if i < 0 {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	r, scripts := a.pathLocked(e), scriptsOf(p)
	for _, s := range scripts {
		a.copyLocked(e.server, s, r)
	}
	rate, least := a.rateOf(e.direction, p, scripts), a.Longest/pick[time.Duration](r, 4, 300)
	if len(scripts) > 0 && a.plan.Quorum && scripts[0].returnsVote() && a.Returns {
		rate, least = 1, a.Longest/2
	} else if !slices.Contains(spells[i].sites, e.site) {
		rate *= a.Elsewhere
	}
	if e.blackholed || a.linkFaultAt(e.process.slot, e.site) != nil || r.Float64() >= rate {
		return false
	}
	at := later(e.last[e.direction], now.Add(between(r, least, a.Longest)))
	e.last[e.direction] = at
	e.countFrameFault(heldBack)
	e.sendLocked(nil, at, p)
	if e.direction == up && r.Float64() < a.Resets {
		e.breakClientLocked(at.Sub(now) + time.Millisecond)
	}
	return true
}

func (a *adversary) pathLocked(e end) *rand.Rand {
	path := [3]int{e.process.slot, e.site, int(e.direction)}
	if a.paths[path] == nil {
		a.paths[path] = a.newRand(uint64(path[0]), uint64(path[1]), uint64(path[2]), 11)
	}
	return a.paths[path]
}

// rateOf returns the fraction of frames like p that are held back on a bad path. It is drawn
// once for each kind: replies, messages, and each script with each sign of its round.
func (a *adversary) rateOf(d direction, p []byte, scripts []script) float64 {
	kind := []uint64{12, uint64(d)}
	if isPush(p) {
		kind = append(kind, 0)
	} else if len(scripts) > 0 {
		kind = append(kind, uint64(len(scripts[0].args)), uint64(scripts[0].roundSign()))
	}
	return pick(a.newRand(kind...), 0, 0.3, 0.9)
}

// copyLocked keeps a copy of a request to s, and may schedule its delivery.
func (a *adversary) copyLocked(s *server, request script, r *rand.Rand) {
	c := &stray{script: request, sent: time.Now()}
	a.copies[s] = append(a.copies[s], c)
	if r.Float64() < a.Strays {
		a.scheduler.after(between(r, a.Longest/100, 2*a.Longest), func() {
			if a.mayDeliver(c) && !s.down.Load() && !a.closed.Load() {
				a.countFrameFault(strayed)
				s.execute([]script{c.script}, func() { a.run(s, c) })
			}
		})
	}
}

func (a *adversary) mayDeliver(c *stray) bool { return a.Twice || !c.arrived }

// onArrival marks the copies of requests that s is about to run.
func (a *adversary) onArrival(s *server, scripts []script) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, arrived := range scripts {
		i := slices.IndexFunc(a.copies[s], func(c *stray) bool {
			return !c.arrived && slices.Equal(c.command, arrived.command)
		})
		if i >= 0 {
			a.copies[s][i].arrived = true
		}
	}
}

// run runs a copy on s, without a reply.
func (a *adversary) run(s *server, c *stray) {
	a.logf(nil, "", "the adversary delivers to %s, %v late: %v", s.name, time.Since(c.sent), c.script)
	s.apply(c.command...)
}

// lookAheadLocked tries copies on each server of key whose situation has changed. It tries
// those of the IDs whose leases count there. Trials are slow, so it only samples the other IDs.
func (a *adversary) lookAheadLocked(key int) {
	for _, s := range a.serversOf(key) {
		ids, holders := s.renewedLocked(key), slices.Sorted(maps.Keys(s.leases(key)))
		if without := a.breachesLocked(key, s); len(without) > 0 && without[0].Checker == "lease" {
			ids = holders
		}
		fence, _ := s.redis.Mini.Get(a.keyOf(key, "fence"))
		situation := fmt.Sprint(holders, len(ids), fence, s.votesFrom())
		if a.tried[serverKey{s, key}] == situation || s.down.Load() {
			continue
		}
		a.tried[serverKey{s, key}] = situation
		byID := a.candidates(s, key)
		if len(byID) > 0 && a.rng.IntN(a.plan.Sites) == 0 {
			ids = append(ids, pick(a.rng, slices.Sorted(maps.Keys(byID))...))
		}
		for _, id := range ids {
			a.tryLocked(s, key, byID[id])
		}
	}
}

// maxTried bounds the copies in one trial.
const maxTried = 4

// candidates returns, by ID, the distinct copies for key that may still be delivered to s.
func (a *adversary) candidates(s *server, key int) map[string][]*stray {
	a.mu.Lock()
	defer a.mu.Unlock()
	byID := make(map[string][]*stray)
	for _, c := range a.copies[s] {
		same := func(d *stray) bool { return slices.Equal(c.args, d.args) }
		concerns := slices.Contains(c.keys, a.keys[key]) || c.keys[0] == s.epochKey()
		recent := time.Since(c.sent) < 3*a.Longest+a.plan.TTL
		if concerns && recent && a.mayDeliver(c) && !slices.ContainsFunc(byID[c.id], same) {
			byID[c.id] = append(byID[c.id], c)
		}
	}
	return byID
}

// tryLocked runs some of copies on s, one after another. If that breaks an invariant, it stands,
// as if their notifications were lost. Otherwise it is undone.
func (a *adversary) tryLocked(s *server, key int, copies []*stray) {
	if len(copies) == 0 {
		return
	}
	order := a.rng.Perm(len(copies))[:min(len(copies), maxTried)]
	if a.rng.IntN(4) > 0 {
		slices.Sort(order)
	}
	before := s.snapshot()
	s.mute.Store(true)
	defer s.mute.Store(false)
	for n, i := range order {
		s.apply(copies[i].command...)
		if len(a.breachesLocked(key, nil)) == 0 {
			continue
		}
		s.restore(before) // and again, for the story
		for _, i := range order[:n+1] {
			a.run(s, copies[i])
			s.logState(key)
		}
		a.checkLocked(key)
		return
	}
	s.restore(before)
}
