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
	attempts := s.waitLimit.attempts()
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
// that is known to be busy, because later ones would only be given back. If s has all of those, it
// starts over, because a slow attempt may have given earlier ones back.
//
// A call that does not queue tries its first lock alone. Otherwise two tries of the same free locks
// could each get some, and both be refused.
func (s *several) nextStep(from int) (step []int) {
	queues := s.waitLimit.attempts() == 0
	for i := from; i < len(s.locks) && len(step) < send.MaxTogether; i++ {
		if s.got[i] != nil {
			continue
		}
		step = append(step, i)
		if i == 0 && !queues || s.locks[i].refuses(Write) {
			break
		}
	}
	if step == nil && from > 0 {
		return s.nextStep(0)
	}
	return step
}

// attempt makes one attempt on each lock of step, and reports whether none has failed. It drops
// those that it has got behind the first that has.
func (s *several) attempt(step []int) bool {
	tries := s.sendTries(step)
	first := len(step)
	for n, i := range slices.Backward(step) { // so that the first obstacle is the latest
		if w := &tries[n]; w.result.hold == nil {
			s.miss(i, w.result)
			first = n
		} else {
			s.locks[i].caller(s.waitLimit).emitReturned(w)
		}
	}
	for _, i := range step[first:] {
		s.drop(i)
	}
	return first == len(step)
}

// sendTries tries the locks of step together, and returns their waiters. On a Cluster, s gives its
// locks back if some replies are late, and goes on waiting for those.
func (s *several) sendTries(step []int) []waiter {
	ctx, cancel := context.WithTimeout(s.ctx, s.caller(step[0]).timeoutOfAttempt())
	defer cancel()
	end, _ := ctx.Deadline()
	stop := func() {}
	defer func() { stop() }()
	onLocked := sync.OnceFunc(func() {
		if s.cfg.mayBeSharded {
			stop = s.giveBackAfter(s.budget.ForReplies(time.Now()))
		}
	})
	if slices.ContainsFunc(s.got, isSet) {
		onLocked()
	}
	tries := make([]waiter, len(step))
	send.Together(ctx, len(step), func(n int, b *send.Bundle) (blocks bool) {
		tries[n] = waiter{mode: Write, ctx: s.ctx, opts: s.quiet, scope: collected, try: true, end: end}
		return s.locks[step[n]].enqueueWith(ctx, &tries[n], b)
	}, func(n int) {
		if s.caller(step[n]).acquireOnce(ctx, &tries[n]) {
			s.mu.Lock()
			s.got[step[n]] = &tries[n]
			s.mu.Unlock()
			onLocked()
		}
	})
	return tries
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
	w := s.await(i, limit(time.Now()))
	if w.result.hold == nil {
		s.miss(i, w.result)
		return
	}
	if !slices.ContainsFunc(s.got, isSet) {
		s.budget.Restart(time.Now(), s.cfg.group.acquireLatency())
	}
	if w.result.waited && s.obstacle.result.err != nil { // Redis has recovered since
		s.obstacle.result = result{waited: true}
	}
	s.got[i] = w
	s.locks[i].caller(s.waitLimit).emitReturned(w)
}

// await waits for lock i as a call for it alone would. It gives the others back after keep.
func (s *several) await(i int, keep time.Duration) *waiter {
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
	if slices.ContainsFunc(s.got, isSet) {
		defer s.giveBackAfter(keep)()
	}
	returned := false
	s.idle()
	defer func() {
		s.idle = s.cfg.group.track()
		if !returned { // as in caller.call
			c.giveUp(w, unneeded)
		}
	}()
	c.wait(w)
	returned = true
	return w
}

// giveBackAfter gives back all that s has after d, unless stop is called first. Until then, mu
// guards s.got. The timer uses real time, because a fake clock may never advance.
func (s *several) giveBackAfter(d time.Duration) (stop func()) {
	done := make(chan struct{})
	timer := time.AfterFunc(lease.TimerDelay(RealClock, d), func() {
		defer close(done)
		defer s.cfg.group.track()()
		s.mu.Lock()
		holds := s.holds()
		clear(s.got)
		s.mu.Unlock()
		giveBack(s.ctx, holds)
	})
	return func() {
		if !timer.Stop() {
			<-done
		}
	}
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
