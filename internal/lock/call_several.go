package lock

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/collect"
	"github.com/warlock-go/warlock/internal/guard"
	"github.com/warlock-go/warlock/internal/lazyctx"
)

// This file makes the locking of several Locks one call, with one outcome. call_collect.go gets the
// locks, and call_adopt.go gives them to the user. Until then the holds have the scope collected,
// and belong to nobody: they cause no event and no minimum hold, no other call can see or end them,
// and a lost one is simply dropped.

// A several is one call that write-locks several Locks of a Template. It belongs to the caller's
// goroutine.
type several struct {
	ctx       context.Context // limited by waitLimit
	cfg       *config
	opts      *CallOptions // the user's
	quiet     *CallOptions // the same without observers, for the collected holds
	waitLimit WaitLimit
	locks     []*Lock // sorted by key

	mu  sync.Mutex // see giveBackAfter
	got []*waiter  // for each lock, the waiter that has got it, or nil

	dropped  []*Hold // are to be given back
	budget   collect.Budget
	obstacle obstacle
	idle     func() // ends the work that holds a fake clock back

	// These are set only for observers.
	start    time.Time
	reported *Lock // for which Waiting was emitted, or nil
	awaited  *Lock // the last that the call has waited for, or nil
}

// LockAll write-locks all of locks or none, and returns their holds. There must be at least one.
// They must come from t, and be sorted by key. ctx must come from LimitWait with waitLimit.
// If it has already ended, the call always fails.
func (t *Template) LockAll(
	ctx context.Context, locks []*Lock, waitLimit WaitLimit,
) (holds []*Hold, err error) {
	ctx, loan := lazyctx.Borrow(ctx)
	defer loan.Return()
	s := &several{
		ctx: ctx, cfg: t.cfg, opts: t.opts, quiet: t.opts, waitLimit: waitLimit, locks: locks,
		got: make([]*waiter, len(locks)), budget: t.cfg.newBudget(),
	}
	if s.opts.observed() {
		s.start = s.cfg.clock.Now()
		s.quiet = s.opts.withObservers(nil)
	}
	s.idle = s.cfg.group.track()
	defer func() {
		if holds == nil { // even after a panic or runtime.Goexit
			s.giveBackAll()
		}
		s.idle()
	}()
	guard.Finally(func() error {
		err = s.collect()
		return err
	}, s.emitResult)
	if err != nil {
		return nil, repanic(err)
	}
	return s.holds(), nil
}

// caller returns the caller for the lock with index i.
func (s *several) caller(i int) caller {
	c := s.locks[i].caller(s.waitLimit)
	c.opts = s.quiet
	c.scope = collected
	return c
}

// holds returns the holds that s has got.
func (s *several) holds() []*Hold {
	holds := make([]*Hold, 0, len(s.got))
	for _, w := range s.got {
		if w != nil {
			holds = append(holds, w.result.hold)
		}
	}
	return holds
}

// An obstacle is why a call does not have all its locks: what it has met at one of them.
type obstacle struct {
	index  int
	result result
	weight weight
}

// A weight says how well an obstacle explains a failure.
type weight int

const (
	interrupted weight = iota // the call's context ended before it had learned anything of the lock
	learned                   // the lock was busy, or Redis has failed
	fatal                     // the error is permanent
)

// miss records that s does not have lock i because of r. That becomes the obstacle, unless an
// earlier one explains more.
func (s *several) miss(i int, r result) {
	s.drop(i)
	o := obstacle{index: i, result: r, weight: learned}
	switch {
	case r.permanent:
		o.weight = fatal
	case s.ctx.Err() == nil:
	case errors.Is(r.err, claim.ErrCutShort), r.err == nil && !r.hasWaitedForHolder():
		o.weight = interrupted
	}
	if o.weight >= s.obstacle.weight {
		s.obstacle = o
	}
}

// failed returns the obstacle as the waiter of a call for that lock alone.
func (s *several) failed() *waiter {
	return &waiter{mode: Write, ctx: s.ctx, result: s.obstacle.result}
}

// emitWaiting records that the call waits for l, and emits Waiting the first time.
func (s *several) emitWaiting(l *Lock) {
	switch {
	case !s.opts.observed():
	case s.reported == nil:
		s.reported, s.awaited = l, l
		l.caller(s.waitLimit).emitWaiting(&waiter{ctx: s.ctx, observed: observedCall{start: &s.start}})
	default:
		s.moveWait(l)
	}
}

// moveWait records that the wait which the call has reported is now for l.
func (s *several) moveWait(l *Lock) {
	if moved := s.opts.OnWaitMoved; moved != nil && l != s.awaited {
		moved(s.awaited.backend.Key(), l.backend.Key())
	}
	s.awaited = l
}

// emitResult emits Acquired for each lock, or else NotAcquired for the obstacle. Only one of those
// events says that the call has waited, so that observers can count the waiting calls.
func (s *several) emitResult(err error) {
	emit := func(l *Lock, w *waiter, waited bool) {
		if waited {
			s.moveWait(l)
		}
		w.observed = observedCall{start: &s.start, waiting: waited}
		l.caller(s.waitLimit).emitResult(w, w.result.hold, err)
	}
	switch {
	case !s.opts.observed():
	case err != nil:
		emit(s.locks[s.obstacle.index], s.failed(), s.reported != nil)
	default:
		for i, l := range s.locks {
			emit(l, s.got[i], l == s.reported)
		}
	}
}
