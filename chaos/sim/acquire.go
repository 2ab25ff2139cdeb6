package sim

import (
	"context"
	"errors"
	"math/rand/v2"

	"github.com/warlock-go/warlock"
)

// In some runs, about half of the processes take their locks by Acquire and TryAcquire: permits
// if they would have semaphores, and otherwise exclusive and shared locks.

// drawAcquire draws whether p has such processes. A quorum has no Acquire.
func (p *Plan) drawAcquire() {
	p.Acquire = !p.Quorum && rand.New(rand.NewPCG(p.Seed, 17)).IntN(acquireOneOf) == 0
}

const (
	acquireOneOf = 4 // of how many seeds without a quorum one uses Acquire
	dropsOneOf   = 4 // of how many Locks without renewal one is left to expire
)

// runAcquire carries out an op by Acquire or TryAcquire. r is a source of its chance.
func (p *process) runAcquire(c choices, r *rand.Rand, g int) {
	if c.way == locksAll {
		c.way = waits
	}
	a := p.newAttempt(c, g)
	ctx, ended, cancel := p.context(c, a)
	defer cancel()
	a.Called = p.now()
	a.note()
	a.tell("locks")
	lock, err := a.callAcquire(ctx, c)
	a.noteEnd(ended())
	if err != nil {
		a.refused(err, c)
		return
	}
	a.Face.UnlockContext = lock.Release
	a.granted(lock)
	a.hold(c)
	if a.Expires && r.IntN(dropsOneOf) == 0 {
		a.drop()
		return
	}
	a.unlock(c)
	if p.dead.Load() {
		return
	}
	if err := lock.Release(ctx); !errors.Is(err, warlock.ErrNotHeld) {
		a.NoteProblem("a second Release returned %v", err)
		a.note()
	}
}

// useAcquire makes a an op of Acquire. It reads if read is set and it takes no permit.
func (a *attempt) useAcquire(read bool) {
	p := a.process
	a.Kind, a.Single, a.Expires = "Acquire", true, p.habit == withoutRenewal
	if p.plan.hasSemaphores(p.number) {
		a.Limit = p.plan.limitOf(p.number)
	} else {
		a.Read = read
	}
}

func (a *attempt) callAcquire(ctx context.Context, c choices) (*warlock.Lock, error) {
	p := a.process
	options, acquire := p.options(), warlock.Acquire
	switch {
	case a.Limit > 0:
		options = append(options, warlock.WithLimit(a.Limit))
	case a.Read:
		options = append(options, warlock.WithShared())
	}
	if c.way == tries {
		acquire = warlock.TryAcquire
	}
	return acquire(ctx, p.clients[p.siteOf(a.Key)], p.keys[a.Key], p.plan.TTL, options...)
}

// drop leaves the Lock to expire, and notes when it has.
func (a *attempt) drop() {
	a.tell("drops its Lock")
	select {
	case <-a.Held.Context().Done():
		a.checkLease()
		a.Dropped = true
		a.note()
	case <-a.process.ctx.Done():
	}
}
