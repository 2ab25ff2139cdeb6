package sim

import (
	"math/rand/v2"
	"slices"
	"time"
)

// From seed FirstStale on, the only faults are Move and Drop, each just after the pools were
// filled. New connections always work, so leases must survive and releases must get through,
// however many pooled connections are stale: see checkStale.
const FirstStale = 20_000_000_000

const (
	// staleTimeout is go-redis's default read timeout. Waiting for it twice loses a lease.
	staleTimeout = 5 * time.Second
	staleTTL     = 2 * staleTimeout

	// fillTime is how long before a fault the pools are filled.
	fillTime = 50 * time.Millisecond

	// untilEnd is the length of Fill and Drop: a stale connection may stay unused for ever.
	untilEnd = time.Hour
)

// newStalePlan returns the plan of a seed that tests stale connections.
func newStalePlan(seed uint64) *Plan {
	r, ttl := rand.New(rand.NewPCG(seed, 0)), staleTTL
	p := &Plan{
		Seed: seed, Stale: true, TTL: ttl, Sites: pick(r, 1, 1, 1, 1, 3, 3, 5),
		Keys: pick(r, 1, 2, keysOfRun), FirstKey: r.IntN(keysOfRun), Processes: 1 + r.IntN(3),
		Goroutines: 1 + r.IntN(3), Ops: 2, Hold: ttl, Pause: ttl / 10, Extends: pick(r, 0, 0.3),
		Replicas: true, Lag: pick[time.Duration](r, 1, 16) * time.Millisecond,
		Observed: r.IntN(4) == 0, Pool: pick(r, 3, 10, 30, 100), FIFO: r.IntN(4) == 0,
		FirstSlot: r.IntN(4),
	}
	if r.IntN(6) == 0 { // enough load for requests to be batched
		p.Keys, p.Goroutines = batchKeys, 8
	}
	if p.Quorum = p.Sites > 1; p.Quorum {
		p.RunIDs, p.Persistent = r.IntN(2) == 0, r.IntN(2) == 0
	} else {
		p.Reads, p.Acquire, p.Durable = pick(r, 0, 0.5), r.IntN(3) == 0, r.IntN(4) == 0
		p.Limits, p.MixedLocks = pick(r, nil, nil, []int{2}), r.IntN(2) == 0
	}
	at := p.Pause
	for range 1 + r.IntN(2) {
		at += time.Duration(r.Int64N(int64(ttl)))
		p.addStaleFault(pick(r, Move, Drop), at, pick(r, AllSlots, r.IntN(p.Processes)))
		at += ttl // every lease has been renewed since
	}
	return p
}

const (
	staleOneOf = 10 // one in this many ordinary seeds with faults also has stale pools

	// Lower seeds have none, so that the fixed ones still catch what they were chosen for.
	firstStalePoolSeed = 5000
)

// drawStalePools adds a fault with full pools to some ordinary plans. It leaves quorums out,
// because most of their runs could not be replayed: their timers fire at the same instant.
func (p *Plan) drawStalePools() {
	r := rand.New(rand.NewPCG(p.Seed, 23))
	if p.Seed < firstStalePoolSeed || p.Faults == nil || p.Quorum || r.IntN(staleOneOf) != 0 {
		return
	}
	kind := Drop
	if p.Replicas && !p.has(Jump) { // see excludes
		kind = pick(r, Move, Drop)
	}
	p.Pool = pick(r, 3, 10, 30)
	p.addStaleFault(kind, time.Duration(r.Int64N(int64(p.span()))), r.IntN(p.Processes))
}

// addStaleFault fills the pools at the given time. Then it drops the links of slot, or moves
// the address of every site.
func (p *Plan) addStaleFault(k Kind, at time.Duration, slot int) {
	if k == Move {
		slot = AllSlots
	}
	p.Faults = append(p.Faults, Fault{Kind: Fill, At: at, For: untilEnd, Slot: slot})
	at += fillTime
	if k == Drop {
		p.Faults = append(p.Faults, Fault{Kind: Drop, At: at, For: untilEnd, Slot: slot})
		return
	}
	for site := range p.Sites {
		p.Faults = append(p.Faults, Fault{Kind: Move, At: at, Site: site})
	}
}

// drainTime bounds the time that a process loses to dropped links while it holds no lease.
// Nothing discards them then, so each one of both pools may cost a timeout.
func (p *Plan) drainTime() (d time.Duration) {
	for _, f := range p.Faults {
		if f.Kind == Drop {
			d += 2 * time.Duration(p.Pool) * staleTimeout
		}
	}
	return d
}

// fillPools opens as many connections as the process's pools hold, by sending that many
// commands and pipelines at once.
func (p *process) fillPools() {
	var delay time.Duration // sets the order of the dials
	start := func(ping func()) {
		delay++
		p.scheduler.after(delay, func() { go ping() })
	}
	for _, c := range p.clients {
		for range c.Options().PoolSize {
			start(func() { c.Ping(p.ctx) })
		}
		for range c.Options().PipelinePoolSize {
			start(func() {
				pipe := c.Pipeline()
				pipe.Ping(p.ctx)
				_, _ = pipe.Exec(p.ctx) // another fault may make it fail
			})
		}
	}
}

// dropLinks makes the process's open links lose every frame, and tells neither end.
func (p *process) dropLinks() {
	p.mu.Lock()
	links := slices.Clone(p.links)
	p.mu.Unlock()
	for _, l := range links {
		l.mu.Lock()
		l.blackholed = true
		l.mu.Unlock()
	}
}
