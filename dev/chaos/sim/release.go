package sim

import (
	"context"
	"errors"
	"fmt"

	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/lease"
)

// The invariant "release" is that the library releases an ID on its own only if no user can
// still rely on it. It is checked when a release is sent, whether or not that arrives or finds
// the key, and no fault suspends it.

// A user is an op that was given an ID.
type user struct {
	op  *attempt
	ctx context.Context // kept from the grant, because asking for it may end the lease
}

// relianceLocked returns why u's ID must not be released now, or "".
func (v *invariants) relianceLocked(u user) string {
	switch {
	case u.op.UnlockCalled != 0:
		return ""
	case u.ctx.Err() == nil:
		return "its context is not done"
	case errors.Is(context.Cause(u.ctx), lease.ErrTaken):
		return ""
	case u.op.Read && !u.op.Single && v.unlockedForLocked(u.op):
		return ""
	}
	return "it was left to expire"
}

// unlockedForLocked reports whether another reader of a's lock has unlocked since a last saw
// its lease. RUnlock cannot tell readers apart, and stands for one whose lease has ended.
func (v *invariants) unlockedForLocked(a *attempt) bool {
	for _, users := range v.users {
		for _, u := range users {
			sameLock := u.op.Read && u.op.Process == a.Process && u.op.Key == a.Key
			if sameLock && u.op.UnlockCalled >= max(a.Granted, a.Checked.At) {
				return true
			}
		}
	}
	return false
}

// watchSent notes and checks the releases among scripts, which p is sending.
func (p *process) watchSent(scripts []script) {
	v := p.invariants
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, s := range scripts {
		for _, id := range s.releases() {
			if !v.released[id] && !v.revoked[id] && !p.dead.Load() {
				p.checkReleaseLocked(id)
			}
			v.released[id] = true
		}
	}
}

func (p *process) checkReleaseLocked(id string) {
	v := p.invariants
	for _, u := range v.users[id] {
		if why := v.relianceLocked(u); why != "" {
			what := fmt.Sprintf("the ID of %s was released although %s", u.op.Op, why)
			v.broken = append(v.broken, checker.Violation{Checker: "release", Key: u.op.Key, What: what})
			p.logf(p, p.keys[u.op.Key], "BROKEN release: %s", what)
		}
	}
}

// revoke notes that a user, not the library, is about to release id.
func (v *invariants) revoke(id string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.revoked[id] = true
}
