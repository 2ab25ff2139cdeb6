package sim

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// A multiLock is a call that locks several IDs of a Keyed at once, with an op per ID.
type multiLock struct {
	choices
	process  *process
	keyed    *warlock.Keyed
	attempts []*attempt
	ids      []string
	ended    func() time.Time // when the call's context ended, or zero
}

// newMultiLock returns a call for the chosen IDs at the site of c's key.
func (p *process) newMultiLock(c choices, g int, isChosen func(key int) bool) *multiLock {
	s := &multiLock{choices: c, process: p, keyed: p.keyed[p.siteOf(c.key)]}
	c.read = false
	for key := range p.keys {
		id, ok := p.locks[key].(string)
		if ok && p.siteOf(key) == p.siteOf(c.key) && isChosen(key) {
			c.key = key
			a := p.newAttempt(c, g)
			a.Kind = lockAll
			a.Multi = true
			a.Try = p.profile == retries
			if c.do {
				a.Kind = doAll
			}
			s.attempts, s.ids = append(s.attempts, a), append(s.ids, id)
			a.Call = s.attempts[0].Number
		}
	}
	return s
}

// run makes the call, and holds and unlocks its IDs.
func (s *multiLock) run() {
	p, c := s.process, s.choices
	if len(s.ids) == 0 {
		return
	}
	ctx, ended, cancel := p.context(c, s.attempts[0])
	defer cancel()
	s.ended = ended
	for _, a := range s.attempts {
		a.Called = p.now()
		a.logf("locks")
		a.record()
	}
	if c.do {
		s.do(ctx)
		return
	}
	unlock, err := s.keyed.LockAll(ctx, s.ids...)
	s.returned(err)
	if err != nil {
		return
	}
	s.hold(context.Background())
	if !p.dead.Load() {
		s.recordUnlockCall()
		unlock()
		s.unlocked()
	}
}

// returned records that the call got all its locks, or failed with err.
func (s *multiLock) returned(err error) {
	s.attempts[0].checkReturnTime(s.ended())
	for _, a := range s.attempts {
		if err != nil {
			a.refused(err, s.choices)
		} else {
			a.granted(a.Lease())
		}
	}
}

// hold holds the locks for the chosen time, or until ctx ends.
func (s *multiLock) hold(ctx context.Context) {
	every := s.process.plan.TTL / 20
	for left := s.choices.hold; left > 0 && ctx.Err() == nil; left -= every {
		if !s.process.sleep(min(left, every)) {
			return
		}
		for _, a := range s.attempts {
			a.checkLease()
			a.record()
		}
	}
}

// recordUnlockCall records the start of the unlock.
func (s *multiLock) recordUnlockCall() {
	for _, a := range s.attempts {
		a.recordUnlockCall()
	}
}

// unlocked records that the unlock returned. It reports no per-lock errors, so a
// release may have failed.
func (s *multiLock) unlocked() {
	for _, a := range s.attempts {
		a.Unlocked = s.process.now()
		if a.Held != nil {
			a.ID = checker.InRedis(a.Held.ID())
		}
		a.logf("has unlocked")
		a.record()
	}
}

// do holds the locks using DoAll.
func (s *multiLock) do(ctx context.Context) {
	ran := false
	err := s.keyed.DoAll(ctx, s.ids, func(ctx context.Context) error {
		ran = true
		s.returned(nil)
		s.hold(ctx)
		s.checkContext(ctx)
		s.recordUnlockCall()
		return ctx.Err()
	})
	if !ran {
		s.returned(err)
		return
	}
	if s.anyLost() && !errors.Is(err, warlock.ErrLeaseLost) && !s.process.dead.Load() {
		s.attempts[0].RecordProblem("DoAll returned %v though a lease was lost", err)
	}
	s.unlocked()
}

// anyLost reports whether a lease was lost before the unlock began.
func (s *multiLock) anyLost() bool {
	for _, a := range s.attempts {
		if a.Lost != 0 {
			return true
		}
	}
	return false
}

// checkContext verifies that the context of DoAll's function ends if and only if
// a lease is lost or the call's context ends.
func (s *multiLock) checkContext(ctx context.Context) {
	p, lost := s.process, s.anyLost()
	if lost { // another goroutine may cancel it at this same instant
		soon := time.NewTimer(time.Millisecond)
		defer soon.Stop()
		select {
		case <-ctx.Done():
		case <-soon.C:
		}
	}
	switch a := s.attempts[0]; {
	case p.dead.Load():
	case lost && ctx.Err() == nil:
		a.RecordProblem("the context of DoAll is still live although a lease was lost")
	case ctx.Err() == nil || lost:
	case errors.Is(context.Cause(ctx), warlock.ErrLeaseLost):
		if !s.leaseEnded() {
			a.RecordProblem("the context of DoAll ended with %v, but no lease was lost",
				context.Cause(ctx))
		}
	case s.ended().IsZero():
		a.RecordProblem("the context of DoAll ended for no reason: %v", context.Cause(ctx))
	}
}

// leaseEnded reports whether the context of a lease has ended.
func (s *multiLock) leaseEnded() bool {
	for _, a := range s.attempts {
		if a.Held != nil && a.Held.Context().Err() != nil {
			return true
		}
	}
	return false
}
