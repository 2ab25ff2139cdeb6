package lock

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// This file gives the holds of a call for several locks to its user, once it has collected all.

// errEndedEarly is why a call does not have a lock that it had collected.
var errEndedEarly = errors.New("its lease ended before the call had all its locks")

// extendToMinHold makes every key last for the minimum hold, and reports whether it has. The claims
// have not done that, because the call might never have got the other locks.
func (s *several) extendToMinHold() bool {
	if s.cfg.MinHold == 0 {
		return true
	}
	var short []int
	now := s.cfg.clock.Now()
	for i, w := range s.got {
		if w.result.hold.grant.lease.Remaining(now) < s.cfg.MinHold {
			short = append(short, i)
		}
	}
	for step := range slices.Chunk(short, send.MaxTogether) {
		if !s.extend(step) {
			return false
		}
	}
	return true
}

// extend is extendToMinHold for the locks of step.
func (s *several) extend(step []int) (ok bool) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(s.ctx, s.caller(step[0]).timeoutOfAttempt())
	defer cancel()
	end, _ := ctx.Deadline()
	calls, errs := make([]send.Call, len(step)), make([]error, len(step))
	renew := func(n int) {
		r := renewer{s.got[step[n]].result.hold.grant}.request(s.cfg.MinHold)
		r.Call = &calls[n]
		_, errs[n] = s.locks[step[n]].backend.Renew(ctx, r)
	}
	send.Together(ctx, len(step), func(n int, b *send.Bundle) (blocks bool) {
		if !s.cfg.group.claims.OnQuorum {
			calls[n].Detach = true
			b.Add(&calls[n], end, nil)
			renew(n) // this only adds the request, and the second call gets its reply
		}
		return true
	}, renew)
	for n, i := range slices.Backward(step) {
		switch err := errs[n]; {
		case err == nil:
		case errors.Is(err, ErrNotHeld):
			s.miss(i, result{err: errEndedEarly})
		case ctx.Err() != nil:
			s.miss(i, result{err: claim.NoReplySince(began)})
		default:
			s.miss(i, result{err: err, permanent: protocol.KindOf(err) != protocol.KindTransient})
		}
	}
	return errors.Join(errs...) == nil
}

// adopt gives all the holds to the user, or fails because a lease has ended.
func (s *several) adopt() bool {
	for i, w := range s.got {
		if !w.result.hold.adopt(s.opts) {
			for _, w := range s.got[:i] {
				g := w.result.hold.grant
				g.lock.locked(func() { g.setUserLocked(s.quiet, collected) })
			}
			s.miss(i, result{err: errEndedEarly})
			return false
		}
	}
	return true
}

// adopt gives the collected hold h to user, unless its lease has ended.
func (h *Hold) adopt(user *CallOptions) bool {
	g := h.grant
	g.lock.mu.Lock()
	defer g.lock.mu.Unlock()
	if g.lease.Err() != nil {
		return false
	}
	g.setUserLocked(user, scoped)
	return true
}
