package sim

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/warlock-go/warlock"
)

// Usually a holder unlocks as soon as it finds its lease lost. In some runs, the holders of a
// Mutex, an RWMutex or a Keyed linger instead, like code that never looks at its lease. The other
// goroutines of their process must stay out meanwhile. These runs also use Do and RDo.

const (
	// A seed has lingering holders if it leaves this remainder, and is not among the first of its
	// range. That spares the earlier fixed seeds, so they still catch what they were chosen for.
	lingerOneOf     = 6
	lingerRemainder = 3
	firstLingerSeed = 6000
)

// drawLinger decides whether p has lingering holders. If so, it gives them rivals in their own
// process, and readers unless p has a quorum.
func (p *Plan) drawLinger() {
	if p.Seed%FirstAdversary < firstLingerSeed || p.Seed%lingerOneOf != lingerRemainder {
		return
	}
	r := rand.New(rand.NewPCG(p.Seed, 29))
	p.Linger = pick(r, p.TTL/10, p.TTL/2, 2*p.TTL)
	p.Goroutines = max(p.Goroutines, 2)
	if p.Reads == 0 && !p.Quorum {
		p.Reads = 0.5
	}
}

// linger keeps the lock for a while if its lease is lost.
func (a *attempt) linger() {
	p := a.process
	if p.plan.Linger == 0 || a.checkLease() {
		return
	}
	r := p.newRand(uint64(p.number), uint64(a.Number), 13)
	d := 1 + time.Duration(r.Int64N(int64(p.plan.Linger)))
	a.Lingered = true
	a.logf("lingers for %v", d)
	a.record()
	p.sleep(d)
}

// do holds the lock using Do or RDo.
func (a *attempt) do(ctx context.Context, c choices, ended func() time.Time) {
	a.Scoped = true
	a.record()
	a.logf("locks, with Do")
	err := a.Locker.Do(ctx, func(ctx context.Context) error {
		a.checkReturnTime(ended())
		a.granted(warlock.LeaseFrom(ctx))
		a.hold(c)
		a.linger()
		a.recordUnlockCall()
		return nil
	})
	if a.Granted == 0 {
		a.checkReturnTime(ended())
		a.refused(err, c)
		return
	}
	a.RecordUnlock(a.process.now(), err)
	if p := a.process.plan; len(p.Faults) > 0 || p.Attack != nil {
		a.Released = false // Do only logs a failed release
	}
	a.logf("has unlocked: %v", err)
	a.record()
}
