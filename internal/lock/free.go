package lock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// How a lock is freed in Redis. What holds:
//
//  1. If Redis does not answer a release, or a withdrawal from the queue, that
//     is a debt of the client (cleanup.Debts): it is tried again for as long as
//     the lease or the place could last. So is one that Redis denies, even if the
//     denial is permanent and the caller does not wait.
//  2. A caller with a context waits for that until the lease has ended, and for patience
//     after its context has. Without one, it waits for patience.
//  3. An ID of which a request may still be carried out is released once more,
//     later.
//  4. With MinHold, the lock of an early release stays taken in Redis until its
//     time. No process needs to live for that. It stays taken under another ID
//     (linger.lua), so a late message of the grant does not free it.

// patience is how long, in real time, an unlock keeps a caller without a
// context, or with a context that has ended.
const patience = time.Second

var errNoAnswer = errors.New(
	"timed out waiting for Redis: the lock will be free when its lease expires")

// free ends the lease of g, and frees the lock in Redis. It waits for that until the
// lease would have ended, and within that real time.
func (l *Lock) free(ctx context.Context, g *grant, within time.Duration) (err error) {
	defer func() { l.onFreed(g, err) }() // also if a hook of the client ends this goroutine
	if g.idle && l.observed() {
		l.announce(Event{Kind: Returned, Mode: g.mode, Fence: g.hold.fence})
	}
	deadline := g.lease.Deadline()
	err = g.lease.Release()
	switch {
	case errors.Is(err, lease.ErrTaken) && g.trace != cleanup.Unknown: // nothing of it is left in Redis
		l.end(g.identity)
	case err != nil: // what is left of it in Redis need not wait for its expiry
		l.owe(g.identity)
	default:
		if l.Clock == RealClock { // another clock says nothing of how long an answer takes
			within = min(within, l.Clock.Until(deadline))
		}
		err = l.release(ctx, g, deadline, within)
	}
	if errors.Is(err, protocol.ErrNotHeld) {
		err = lease.ErrTaken
	}
	if err == nil || send.IsPanic(err) {
		return err
	}
	return l.server.WrapError(names[g.mode].unlocks, err)
}

// onFreed tells the station that the release of g has ended with err, or continues
// in the background.
func (l *Lock) onFreed(g *grant, err error) {
	var released chan struct{}
	l.happens(func(do []order) []order {
		if g.overdue != nil {
			g.overdue.Stop()
		}
		answered := err == nil || errors.Is(err, ErrLeaseLost)
		if answered && (l.claim == nil || !l.claim.asking) {
			l.asked = time.Time{}
		}
		do = l.freed(do)
		if l.freeing == 0 {
			released, l.released = l.released, nil
		}
		return do
	})
	if released != nil {
		close(released)
	}
}

// release frees the lock of g in Redis, whose lease would have ended at the deadline.
func (l *Lock) release(
	ctx context.Context, g *grant, deadline time.Time, within time.Duration,
) (err error) {
	r := l.newRelease(g)
	lasts := max(l.ttl, l.Clock.Until(deadline)) // the server counts from later than the holder
	send.Call(func() error { return l.pursue(ctx, g.id, r, lasts, within) }, func(outcome error) {
		i := g.identity
		if err = outcome; send.IsHookFailure(err) { // the release may not have been sent
			i.trace = cleanup.Unknown
		}
		l.end(i)
	})
	if protocol.IsReleaseDone(err) {
		return err
	}
	return noAnswer(ctx, err)
}

// newRelease returns the cheapest kind of release that will do for g.
func (l *Lock) newRelease(g *grant) *protocol.Release {
	used, ends := g.hold.fence, g.lingersUntil()
	if used+fewTokens >= g.last { // the others are worth less than the release takes
		used = 0
	}
	switch {
	case l.MinHold > 0 && l.Clock.Until(ends) > 0:
		return l.server.NewMinHoldRelease(g.id, func() time.Duration { return l.Clock.Until(ends) })
	case g.alone && g.mode == Write && used == 0:
		return l.server.NewUncontendedRelease(g.id)
	}
	return l.server.NewRelease(g.id, used)
}

// afterPatience returns a channel that is closed patience after ctx has ended, unless stop
// was called before ctx ended.
func afterPatience(ctx context.Context) (_ <-chan struct{}, stop func() bool) {
	if ctx.Done() == nil {
		return nil, func() bool { return false }
	}
	closed := make(chan struct{})
	return closed, context.AfterFunc(ctx, func() {
		time.AfterFunc(patience, func() { close(closed) })
	})
}

// lingersUntil returns until when the lock stays taken in Redis although it is
// unlocked. It counts from when the last acquisition was known here, so it is
// not too early.
func (g *grant) lingersUntil() (ends time.Time) {
	if g.lock.MinHold == 0 || g.users == 0 {
		return ends
	}
	return g.lastIn.Add(g.lock.MinHold)
}

// pursue makes the release r of id, and again if Redis is in trouble, for as long as the
// lease lasts there. The caller waits for at most within, and for patience after ctx has ended.
// Then the retries go on in the background.
func (l *Lock) pursue(
	ctx context.Context, id string, r *protocol.Release, lasts, within time.Duration,
) error {
	deadline := time.Now().Add(within)
	impatient, stop := afterPatience(ctx)
	defer stop()
	late, err := l.tryWithin(ctx, r, min(within, patience))
	if late == nil && protocol.IsPermanentDenial(err) {
		l.orphan(id, protocol.AsTransient(err))
		l.retryRelease(id, r, lasts, func(error) {})
		return err
	}
	if late == nil && protocol.IsReleaseDone(err) {
		if err != nil {
			l.onReleased(id, err)
		}
		return err
	}
	if send.IsUnanswered(err) { // the next caller must not take our timeout for that of its context
		l.orphan(id, errNotReleased)
	} else {
		l.orphan(id, err)
	}
	answered := make(chan error, 1)
	over := func(err error) { answered <- err }
	if late == nil {
		l.retryRelease(id, r, lasts, over)
	} else {
		go l.followRelease(id, r, lasts, late, over)
	}
	timeout, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	select {
	case err = <-answered:
	case <-timeout.Done():
	case <-impatient:
	}
	return err
}

// followRelease is retryRelease after a request that is still in flight. late yields its outcome.
func (l *Lock) followRelease(
	id string, r *protocol.Release, lasts time.Duration, late <-chan error, over func(error),
) {
	if err := <-late; protocol.IsReleaseDone(err) && !protocol.IsPermanentDenial(err) {
		l.onReleased(id, err)
		over(err)
	} else {
		l.retryRelease(id, r, lasts, over)
	}
}

// retryRelease has the release r of the orphan id retried in the background. It calls over with
// the outcome, or with the first permanent denial, after which the retries go on.
func (l *Lock) retryRelease(id string, r *protocol.Release, lasts time.Duration, over func(error)) {
	l.debts.AddAndFollow(r, 0, lasts, func(err error) {
		if protocol.IsPermanentDenial(err) {
			l.onDenied(id, err)
		} else {
			l.onReleased(id, err)
		}
		over(err)
	}, func() {
		l.onReleased(id, nil) // released, or expired
		l.happens(l.lookAgain)
	})
}

// onDenied makes err, the denial of its release, the reason why the orphan id is still there.
func (l *Lock) onDenied(id string, err error) {
	orphans, key := &l.debts.Orphans, l.server.Key()
	for _, o := range orphans.Get(key) {
		if o.ID == id {
			o.Cause = protocol.AsTransient(err)
			orphans.Remove(key, id)
			orphans.Add(key, o)
		}
	}
}

// noAnswer returns the error of a caller whose release goes on without it, after
// err.
func noAnswer(ctx context.Context, err error) error {
	if send.IsUnanswered(err) {
		err = errNoAnswer
	}
	if ended := ctx.Err(); ended != nil {
		return fmt.Errorf("%w: %w", err, ended)
	}
	return err
}

// tryWithin makes one request and waits at most d for it, even if ctx has ended. A request
// that is not answered in time is either abandoned, or its result is sent on late.
func (l *Lock) tryWithin(
	ctx context.Context, r *protocol.Release, d time.Duration,
) (late <-chan error, err error) {
	timeout := send.WithDetachedTimeout(ctx, d)
	defer timeout.Stop()
	if l.server.HonorsDeadline() {
		return nil, r.Try(timeout)
	}
	return send.Wait(timeout, func() error { return r.Try(context.WithoutCancel(ctx)) })
}

// owe has Redis get back what an ID has that no goroutine has any more: the
// lock, or a place in the queue.
func (l *Lock) owe(i identity) {
	l.orphan(i.id, nil)
	l.retryRelease(i.id, l.server.NewRelease(i.id, 0), l.ttl, func(err error) {
		if err != nil && !errors.Is(err, protocol.ErrNotHeld) && !errors.Is(err, redis.ErrClosed) {
			l.logReleaseError("cleanup", err)
		}
		l.end(i)
		l.happens(l.lookAgain) // it may have been the one that waited
	})
}

// end ends an ID that was released, or needs no release.
func (l *Lock) end(i identity) {
	if i.member != nil {
		i.member.Unregister()
	}
	l.server.End(i.id)
	l.debts.RepeatIfUnknown(i.trace, l.ttl, func() *protocol.Release { return l.server.NewRelease(i.id, 0) })
	if i.gone != nil {
		close(i.gone)
	}
}
