package lock

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/guard"
	"github.com/warlock-go/warlock/internal/lazyctx"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/send"
)

// This file gets the locks of a call for several. Package collect explains the steps, and why they
// end.

// collect gets all the locks for the user, or returns the call's error.
func (s *several) collect() error {
	attempts := s.maxWait.attempts(s.opts)
	delays := claim.PollBackoff
	for n := 1; ; n++ {
		hasAll := s.tryRest()
		if hasAll && s.extendToMinHold() && s.adopt() {
			return nil
		}
		switch i := s.obstacle.index; {
		case s.isOver():
		case n == attempts:
			return s.caller(i).attemptsError(s.failed(), n)
		case attempts > 0:
			s.pause(s.cfg.RetryInterval)
		case hasAll: // nothing is busy, so no queue would slow the retries down
			s.pause(delays.NextJittered())
		default:
			s.waitFor(i)
		}
		if s.isOver() {
			return s.caller(s.obstacle.index).callError(s.failed())
		}
	}
}

func (s *several) isOver() bool { return s.obstacle.weight == fatal || s.ctx.Err() != nil }

// tryRest tries the locks that s lacks or has lost, and reports whether it now has all. If not, the
// first that it could not get is the obstacle.
func (s *several) tryRest() bool {
	for i, w := range s.got {
		if w != nil && w.result.hold.grant.lease.Err() != nil {
			s.drop(i)
		}
	}
	s.giveBack()
	for step := s.nextStep(0); len(step) > 0; step = s.nextStep(step[len(step)-1]) {
		if w := (waiter{ctx: s.ctx}); !w.mayStart() {
			s.miss(step[0], w.result)
			return false
		}
		if !s.attempt(step) {
			return false
		}
	}
	return true
}

// nextStep returns the indexes of the locks to try together, beginning at from. They end with one
// that is known to be busy, because later ones would only be given back.
//
// A call that does not queue tries its first lock alone. Otherwise two tries of the same free locks
// could each get some, and both be refused.
func (s *several) nextStep(from int) (step []int) {
	queues := s.maxWait.attempts(s.opts) == 0
	for i := from; i < len(s.locks) && len(step) < send.MaxTogether; i++ {
		if s.got[i] != nil {
			continue
		}
		step = append(step, i)
		if i == 0 && !queues || s.locks[i].refuses(Write) {
			break
		}
	}
	return step
}

// attempt makes one attempt on each lock of step, and reports whether it has got all. It drops
// those that it has got behind the first that it has not.
func (s *several) attempt(step []int) bool {
	ctx, onLocked, stop := s.limitStep(step)
	defer stop()
	end, _ := ctx.Deadline()
	tries := make([]waiter, len(step))
	send.Together(ctx, len(step), func(n int, b *send.Bundle) (blocks bool) {
		tries[n] = waiter{mode: Write, ctx: s.ctx, opts: s.quiet, scope: collected, try: true, end: end}
		return s.locks[step[n]].enqueueWith(ctx, &tries[n], b)
	}, func(n int) {
		if s.caller(step[n]).acquireOnce(ctx, &tries[n]) {
			s.got[step[n]] = &tries[n]
			onLocked()
		}
	})
	for n, i := range slices.Backward(step) { // so that the first obstacle is the latest
		if s.got[i] == nil {
			s.miss(i, tries[n].result)
		} else {
			s.locks[i].caller(s.maxWait).emitReturned(&tries[n])
		}
	}
	first := slices.IndexFunc(step, func(i int) bool { return s.got[i] == nil })
	if first < 0 {
		return true
	}
	for _, i := range step[first:] {
		s.drop(i)
	}
	return false
}

// limitStep returns the context for the requests of step. On a Cluster it ends sooner once s has a
// lock, so that a master that does not answer cannot block the keys of the others. The step must
// call onLocked when it has got one, and stop at its end.
func (s *several) limitStep(step []int) (ctx context.Context, onLocked, stop func()) {
	ctx, cancel := context.WithTimeout(s.ctx, s.caller(step[0]).timeoutOfAttempt())
	if !s.cfg.mayBeSharded {
		return ctx, func() {}, cancel
	}
	var timer *time.Timer
	onLocked = sync.OnceFunc(func() {
		timer = time.AfterFunc(s.budget.ForReplies(time.Now()), cancel)
	})
	if slices.ContainsFunc(s.got, isSet) {
		onLocked()
	}
	return ctx, onLocked, func() {
		if timer != nil {
			timer.Stop()
		}
		cancel()
	}
}

func isSet(w *waiter) bool { return w != nil }

// waitFor waits in the queue of lock i. It keeps the others for as long as the budget allows.
func (s *several) waitFor(i int) {
	limit := s.budget.InOrder
	if slices.ContainsFunc(s.got[i:], isSet) {
		limit = s.budget.OutOfOrder
	}
	if limit(time.Now()) > 0 {
		s.giveBack()
	} else {
		s.giveBackAll()
	}
	stop := s.giveBackAfter(limit(time.Now()))
	defer func() {
		if kept := stop(); !kept {
			clear(s.got[:i])
			clear(s.got[i+1:])
			s.budget.Restart(time.Now(), s.cfg.group.acquireLatency())
		}
	}()
	s.await(i)
}

// giveBackAfter gives back the holds that s has now after d, unless stop is called first. That
// reports whether there were any, and they were kept.
//
// The timer uses real time, because a fake clock may never advance.
func (s *several) giveBackAfter(d time.Duration) (stop func() (kept bool)) {
	holds := s.holds()
	if len(holds) == 0 {
		return func() bool { return false }
	}
	done := make(chan struct{})
	timer := time.AfterFunc(lease.TimerDelay(RealClock, d), func() {
		defer close(done)
		defer s.cfg.group.track()()
		giveBack(s.ctx, holds)
	})
	return func() bool {
		kept := timer.Stop()
		if !kept {
			<-done
		}
		return kept
	}
}

// await gets lock i as a call for it alone would, or records why it has not.
func (s *several) await(i int) {
	c := s.caller(i)
	if s.opts.observed() {
		c.opts = s.opts.withObservers([]Observer{func(_ context.Context, e Event) {
			if e.Kind == Waiting { // so this is the caller's goroutine
				s.emitWaiting(s.locks[i])
			}
		}})
	}
	w := &waiter{mode: Write, ctx: s.ctx, opts: c.opts, scope: collected}
	w.observed.start = &s.start
	returned := false
	s.idle()
	defer func() {
		s.idle = s.cfg.group.track()
		if !returned { // as in caller.call
			c.giveUp(w, unneeded)
		}
	}()
	locked := c.wait(w)
	returned = true
	if !locked {
		s.miss(i, w.result)
		return
	}
	if w.result.waited && s.obstacle.result.err != nil { // Redis has recovered since
		s.obstacle.result = result{waited: true}
	}
	s.got[i] = w
	s.locks[i].caller(s.maxWait).emitReturned(w)
}

// pause waits for d between two attempts, and holds nothing meanwhile.
func (s *several) pause(d time.Duration) {
	s.giveBackAll()
	l := s.locks[s.obstacle.index]
	s.emitWaiting(l)
	if err := s.obstacle.result.err; err != nil {
		l.reporterFor(s.opts).requestFailed(err)
	}
	s.idle = s.cfg.pause(s.ctx, d, s.idle)
}

// drop marks lock i to be given back, if s has it.
func (s *several) drop(i int) {
	if w := s.got[i]; w != nil {
		s.dropped = append(s.dropped, w.result.hold)
		s.got[i] = nil
	}
}

func (s *several) giveBackAll() {
	for i := range s.got {
		s.drop(i)
	}
	s.giveBack()
}

// giveBack unlocks the dropped holds.
func (s *several) giveBack() {
	holds := s.dropped
	s.dropped = nil
	giveBack(s.ctx, holds)
}

// giveBackGrace is how long a call still waits for its releases after its context has ended, in
// real time. They then continue in the background.
const giveBackGrace = 200 * time.Millisecond

// giveBack unlocks collected holds. It logs errors, because the caller may be gone.
func giveBack(ctx context.Context, holds []*Hold) {
	if len(holds) == 0 {
		return
	}
	grace, cancel := lazyctx.WithGracePeriod(ctx, giveBackGrace)
	defer cancel()
	_, _ = guard.Wait(grace, func() error {
		holdAt := func(i int) (*Lock, *Hold) { return holds[i].grant.lock, holds[i] }
		for i, err := range unlockTogether(context.WithoutCancel(ctx), len(holds), holdAt) {
			if !leavesNothing(err) {
				holds[i].grant.reporter().cleanupFailed("rollback", err)
			}
		}
		return nil
	})
}
