package sim

import (
	"context"
	"errors"
	"math/rand/v2"

	"github.com/warlock-go/warlock"
)

// In some runs, about half of the processes use Acquire and TryAcquire. They take permits
// if they would otherwise have semaphores, and exclusive or shared locks if not.

// drawAcquire decides whether p uses Acquire, which a quorum does not support.
func (p *Plan) drawAcquire() {
	p.Acquire = !p.Quorum && rand.New(rand.NewPCG(p.Seed, 17)).IntN(acquireOneOf) == 0
}

const (
	acquireOneOf = 4 // one in this many seeds without a quorum uses Acquire
	dropsOneOf   = 4 // one in this many unrenewed Locks is left to expire
	pinsOneOf    = 4 // one in this many Locks that could be handed off has its ID read at once
)

// runAcquire runs an op that uses Acquire or TryAcquire.
func (p *process) runAcquire(c choices, r *rand.Rand, g int) {
	if c.method == lockMulti {
		c.method = lockBlocking
	}
	a := p.newAttempt(c, g)
	ctx, ended, cancel := p.context(c, a)
	defer cancel()
	a.Called = p.now()
	a.record()
	a.logf("locks")
	lock, err := a.callAcquire(ctx, c)
	a.checkReturnTime(ended())
	if err != nil {
		a.refused(err, c)
		return
	}
	a.Locker.UnlockContext = lock.Release
	a.granted(lock)
	if a.Read || a.Limit > 0 || a.Expires || a.Number%pinsOneOf == 0 {
		a.OwnID = lock.ID()
	}
	a.hold(c)
	if a.Expires && r.IntN(dropsOneOf) == 0 {
		a.drop()
		return
	}
	a.unlock(c)
	if p.dead.Load() {
		return
	}
	a.checkReleased(ctx, lock)
}

// checkReleased checks what a Lock does after its release, and records its ID.
func (a *attempt) checkReleased(ctx context.Context, lock *warlock.Lock) {
	if err := lock.Release(ctx); !errors.Is(err, warlock.ErrNotHeld) {
		a.RecordProblem("a second Release returned %v", err)
	}
	id := lock.ID()
	if a.OwnID != "" && id != a.OwnID {
		a.RecordProblem("its ID changed from %s to %s", a.OwnID, id)
	}
	a.OwnID = id
	a.record()
}

// useAcquire makes a an Acquire op. It is shared if read is set and it takes no permit.
func (a *attempt) useAcquire(read bool) {
	p := a.process
	a.Kind, a.Single, a.Expires = "Acquire", true, p.profile == withoutRenewal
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
	if c.method == tryLock {
		acquire = warlock.TryAcquire
	}
	return acquire(ctx, p.clients[p.siteOf(a.Key)], p.nameOf(a.Key), p.plan.TTL, options...)
}

// drop lets the Lock expire, and records when it has.
func (a *attempt) drop() {
	a.logf("drops its Lock")
	select {
	case <-a.Held.Context().Done():
		a.checkLease()
		a.Dropped = true
		a.record()
	case <-a.process.ctx.Done():
	}
}
