package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// From seed FirstRecovery on, ordinary clients send a stream of calls to servers of finite speed.
// Each run has one Disturbance, whose effects must end within its recoveryTime.
const FirstRecovery = 30_000_000_000

// These are the limits that docs/guarantees.md states, the second under "Overload".
const (
	usualRecovery = 3 * time.Second
	busyRecovery  = 5 * time.Second // if the usual load is at least busyPercent of the capacity
	busyPercent   = 70
)

const scriptsPerLock = 2

// A Disturbance is a few bad seconds for all processes and servers, and the load that meets them.
type Disturbance struct {
	Cause      Cause
	At, For    time.Duration
	ScriptTime time.Duration // what a script costs a server
	Interval   time.Duration // mean time between the stream's calls, over all processes
	Timeout    time.Duration // of each call
	Calls      []string      // the stream's ways to lock; see streamCalls
}

// A Cause is a kind of Disturbance.
type Cause string

const (
	Spike       Cause = "spike"        // the stream has three times as many calls
	ServerPause Cause = "server pause" // the servers run nothing
	PacketLoss  Cause = "packet loss"  // no packet arrives, and TCP retransmits
)

// newRecoveryPlan returns the plan of a seed that has a Disturbance.
func newRecoveryPlan(seed uint64) *Plan {
	r := rand.New(rand.NewPCG(seed, 0))
	p := &Plan{
		Seed: seed, TTL: staleTTL, Sites: pick(r, 1, 1, 1, 1, 1, 3), Keys: keysOfRun,
		Processes: pick(r, 1, 2, 4, 4), Goroutines: 2, Ops: 1, Hold: staleTTL, Pause: time.Second,
		Pool: pick(r, 10, 20, 40), FirstSlot: r.IntN(2), DialTrips: 1 + r.IntN(3),
	}
	distance := pick[time.Duration](r, 0, 0, 1, 5, 25) * time.Millisecond
	p.Distances = slices.Repeat([]time.Duration{distance}, p.Sites)
	calls := streamCalls
	if p.Quorum = p.Sites > 1; p.Quorum {
		p.Persistent = r.IntN(2) == 0
		calls = quorumCalls
	} else {
		p.Reads = pick(r, 0, 0.5)
		p.Acquire = r.IntN(3) == 0
		p.Limits = pick(r, nil, nil, []int{2})
	}
	if r.IntN(4) > 0 {
		calls = []string{pick(r, calls...)}
	}
	p.Disturbance = drawDisturbance(r, calls)
	return p
}

func drawDisturbance(r *rand.Rand, calls []string) *Disturbance {
	const ms = time.Millisecond
	d := &Disturbance{
		Cause: pick(r, Spike, ServerPause, PacketLoss, PacketLoss), Calls: calls,
		At: between(r, 1500*ms, 4000*ms), For: between(r, 2000*ms, 4000*ms),
		ScriptTime: between(r, 2*ms, 8*ms), Timeout: pick(r, 500*ms, 1000*ms, 1000*ms, 2000*ms),
	}
	percentBusy := pick[time.Duration](r, 50, 60, 70)
	d.Interval = scriptsPerLock * d.ScriptTime * 100 / percentBusy
	if d.Cause == PacketLoss {
		d.For = between(r, 500*ms, 6000*ms)
		d.Interval = between(r, 50*ms, 1000*ms)
		d.Timeout = pick(r, d.Timeout, time.Minute)
	}
	return d
}

func (d *Disturbance) end() time.Duration { return d.At + d.For }

// recoveryTime returns how long the effects of d may outlast it.
func (d *Disturbance) recoveryTime() time.Duration {
	if load := scriptsPerLock * d.ScriptTime * 100 / d.Interval; load >= busyPercent {
		return busyRecovery
	}
	return usualRecovery
}

// disturbedBy reports whether c is in effect at time t.
func (w *world) disturbedBy(c Cause, t time.Time) bool {
	d := w.plan.Disturbance
	return d != nil && d.Cause == c && d.At <= t.Sub(w.began) && t.Sub(w.began) < d.end()
}

// startDisturbance prepares the plan's Disturbance, if any.
func (w *world) startDisturbance() {
	d := w.plan.Disturbance
	if d == nil {
		return
	}
	w.stream = &stream{world: w, Disturbance: d, due: make(map[string]time.Time)}
	w.happened[string(d.Cause)]++
	w.addFault(&checker.Fault{ // the usual time bounds assume that scripts take no time
		Name: "slow server", Start: w.now(), End: w.now().Add(untilEnd), Key: checker.AllKeys,
		Effects: checker.DelaysMessages,
	})
	w.logf(nil, "", "%v", w.plan)
}

// inTurn calls do once s has had time for all earlier frames, and for frame, which may be nil.
func (s *server) inTurn(frame []byte, do func()) {
	d := s.plan.Disturbance
	if d == nil {
		do()
		return
	}
	s.busyUntil = later(s.busyUntil, time.Now())
	if s.disturbedBy(ServerPause, s.busyUntil) {
		s.busyUntil = s.began.Add(d.end())
	}
	for _, script := range scriptsOf(frame) {
		merged := time.Duration(script.requests) * d.ScriptTime * 65 / 100
		s.busyUntil = s.busyUntil.Add(max(d.ScriptTime, merged))
	}
	s.scheduler.at(s.busyUntil, do)
}

// The times of TCP's first retransmission.
const (
	dataRetransmission = 215 * time.Millisecond
	synRetransmission  = time.Second
)

// lossDelay returns the time until a packet that is sent now gets through. It is sent again after
// first, and then whenever its age has doubled, even if its connection has been closed.
func (w *world) lossDelay(first time.Duration) (age time.Duration) {
	for w.disturbedBy(PacketLoss, time.Now().Add(age)) {
		age = max(first, 2*age)
	}
	return age
}

// checkRecovery returns the effects of the Disturbance that have outlasted it.
func (w *world) checkRecovery(h *checker.History) []checker.Violation {
	s := w.stream
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Cause == PacketLoss { // it may outlast a lease
		return violations("free key", s.locked)
	}
	var unserved, lost []string
	if len(s.failures) > s.checked/100 {
		unserved = append(unserved, fmt.Sprintf("%d of %d calls failed, begun %v to %v after a %s: %v",
			len(s.failures), s.checked, s.recoveryTime(), s.latest.Round(time.Millisecond), s.Cause,
			s.failures[0]))
	}
	for _, o := range h.Ops {
		if o.Lost != 0 || o.Taken {
			lost = append(lost, fmt.Sprintf("%s was lost to a %s", o, s.Cause))
		}
	}
	return append(violations("service", unserved), violations("busy lease", lost)...)
}
