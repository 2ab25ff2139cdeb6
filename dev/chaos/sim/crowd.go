package sim

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// A Crowd is a burst of extra callers with short deadlines, all on one key. They use
// whatever kind of lock their process has for that key.
type Crowd struct {
	At       time.Duration // time from the start of the run
	Slot     int           // slot of the process that starts the callers, or AllSlots
	Key      int
	Callers  int           // per process
	Within   time.Duration // they all call within this time
	Hold     time.Duration // the longest hold
	Patience time.Duration // the longest wait
	Tries    bool          // the callers only try; see drawTries
	Delay    time.Duration // meanwhile, half of all frames are late by up to this
}

func (c Crowd) String() string {
	where := "each process"
	if c.Slot != AllSlots {
		where = fmt.Sprint("slot ", c.Slot)
	}
	if c.Tries {
		return fmt.Sprintf("at %v, %d tries in %s within %v on key %d, "+
			"which hold up to %v, with frames up to %v late",
			c.At, c.Callers, where, c.Within, c.Key, c.Hold, c.Delay)
	}
	return fmt.Sprintf("at %v, %d callers in %s within %v on key %d, "+
		"which wait up to %v and hold up to %v",
		c.At, c.Callers, where, c.Within, c.Key, c.Patience, c.Hold)
}

const (
	crowdsOneOf = 5 // one in this many seeds has crowds

	// Lower seeds have no crowds, so that the fixed ones still catch what they were chosen for.
	firstCrowdSeed = 2000

	roundTrip = 300 * time.Microsecond // on average, to a nearby server
)

// drawCrowds decides whether p has crowds, and draws them.
func (p *Plan) drawCrowds() {
	r := rand.New(rand.NewPCG(p.Seed, 19))
	if p.Seed < firstCrowdSeed || r.IntN(crowdsOneOf) != 0 {
		return
	}
	trip := roundTrip + 2*p.farthest() + p.awaitedLag()
	for range 1 + r.IntN(3) {
		c := Crowd{
			At: time.Duration(r.Int64N(int64(p.span()))), Slot: r.IntN(p.Processes),
			Key: p.FirstKey + r.IntN(p.Keys), Callers: 20 + r.IntN(41),
			Hold: between(r, roundTrip, p.TTL/50),
		}
		if r.IntN(3) == 0 { // before the usual load, whose holds may outlast the crowd
			c.At = 0
		}
		if r.IntN(2) == 0 {
			c.Slot, c.Callers = AllSlots, max(10, 2*c.Callers/p.Processes)
		}
		c.Patience = (c.Hold + trip) * pick[time.Duration](r, 2, 5, 20)
		c.Within = c.Patience * pick[time.Duration](r, 0, 0, 1, 3)
		p.Crowds = append(p.Crowds, c)
	}
}

// runCrowds starts p's callers in the crowds that are yet to come.
func (p *process) runCrowds() {
	for i, c := range p.plan.Crowds {
		wait := c.At - time.Since(p.began)
		if wait < 0 || c.Slot != AllSlots && c.Slot != p.slot {
			continue
		}
		for n := range c.Callers {
			p.load.Go(func() {
				r := p.newRand(uint64(p.number), uint64(i), uint64(n), 12)
				// Never all at one instant, because simultaneous timers fire in any order.
				delay := time.Duration(r.Int64N(int64(c.Within + roundTrip)))
				if n == 0 { // it comes last
					delay = c.Within + roundTrip + delay%roundTrip
				}
				if p.sleep(wait + delay + 1) {
					p.runChoices(p.chooseInCrowd(r, c, n), r, r, p.plan.Goroutines+n)
				}
			})
		}
	}
}

// chooseInCrowd draws the op of a crowd's nth caller. Caller 0 has no deadline, so the
// checkers notice if the lock is blocked by those that have given up.
func (p *process) chooseInCrowd(r *rand.Rand, crowd Crowd, n int) choices {
	c := p.choose(r)
	c.key, c.do, c.extend = crowd.Key%len(p.keys), r.IntN(2) == 0, 0
	c.hold = time.Duration(r.Int64N(int64(crowd.Hold)))
	if crowd.Tries {
		c.method = tryLock
		return c
	}
	c.timeout = 1 + time.Duration(r.Int64N(int64(crowd.Patience)))
	switch {
	case n == 0:
		c.method = lockBlocking
	case c.method != tryLock:
		c.method = lockWithTimeout
	}
	return c
}
