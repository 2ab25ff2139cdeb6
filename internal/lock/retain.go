package lock

import (
	"context"
	"errors"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/send"
)

// With Retention, the grant of a lock may stay with the process while no
// goroutine holds under it: it is idle. The next goroutine that locks takes it
// without a request to Redis. Another process that asks for the lock has it
// given back. File systems do the same with the locks of a cluster (GFS2's
// glocks) and with delegations (NFSv4, RFC 8881, section 10.2).
//
// What holds:
//
//  1. A grant is idle only if its process hears of others: its ID says that it
//     wants to be told (protocol.Retains), its mailbox was open before the lock
//     was asked for, and nobody waited when Redis granted it. A mailbox that
//     breaks tells all IDs, so it recalls all that is retained.
//  2. A recall may come at any time: before the answer to the request, twice,
//     or after the release. It is noted in the claim or the grant (called,
//     wanted). A grant in use goes back at its unlock.
//  3. An idle lease is not kept alive. When its renewal is due, it is renewed
//     if it was used since the last one, and goes back otherwise (lapse). It
//     also goes back after Retention, and after 2/3 of the ttl (expire).
//  4. A recall may be lost. A renewal that finds others waiting counts as one.
//     A waiter at the head of the queue recalls the lock each time that it
//     asks.
//
// A request that does not queue asks the holder, who gives the lock back or
// answers that it is in use (answer). For a moment, the asker asks Redis again
// and again (insist).
//
// To retain costs something if others want the lock: they wait for a message
// more. So this process retains a lock only if it has used it before, not long
// ago, and not for a while after it was recalled (Past).

// A rest is what a grant needs for its idle times. The mu of the Lock guards it.
type rest struct {
	hears     bool            // this process hears of others that ask for the lock
	asked     bool            // one asked whether the lock is in use
	answering bool            // a request is under way that answers it
	idle      bool            // no goroutine holds under the grant, which is retained
	since     time.Time       // when it last became idle
	tick      time.Time       // when a renewal was last due; zero: none was
	timer     clockwork.Timer // calls expire; nil: not armed
	uses      int             // how often an idle grant was used again
}

// retainsLocked reports whether the lock is to be asked for with an ID that
// retains it.
func (l *Lock) retainsLocked() bool {
	return l.mayRetain() && l.past.pays(l.Clock.Now(), l.keep()) && l.box.Reachable()
}

func (t *terms) mayRetain() bool { return t.Retention > 0 && !t.NoRenewal && t.MinHold == 0 }

// keep is for how long a grant may be idle.
func (t *terms) keep() time.Duration { return min(t.Retention, 2*t.ttl/3) }

// retainLocked reports whether g, whose last goroutine unlocks at now, stays
// with the process, idle.
func (l *Lock) retainLocked(g *grant, now time.Time) bool {
	if l.Retention == 0 {
		return false
	}
	quiet := g.mode == Write || g.listening && !g.unsure && l.box.Active()
	if !g.undisturbed() || g.asked || !quiet || !g.succeed(now) {
		return false
	}
	g.idle, g.since = true, now
	l.idles.Add(1)
	if g.timer == nil {
		g.timer = l.Timers.AfterFunc(l.keep(), func() { l.expire(g) })
	}
	return true
}

// reusedLocked notes that a goroutine holds under g, which may have been idle.
func (l *Lock) reusedLocked(g *grant) {
	if g.idle {
		g.idle = false
		g.uses++
		l.idles.Add(-1)
	}
}

// returnsLocked notes that g goes back to Redis.
func (l *Lock) returnsLocked(g *grant) {
	if l.Retention == 0 {
		return
	}
	now := l.Clock.Now()
	if g.timer != nil {
		g.timer.Stop()
	}
	switch {
	case g.wanted || !g.alone:
		l.past.recalled(now, g.uses)
	case g.idle:
		l.past.kept(now)
	default:
		l.past.used = now
	}
	if g.idle {
		l.idles.Add(-1)
	}
}

// expire gives g back if it has been idle for as long as it may.
func (l *Lock) expire(g *grant) {
	l.happens(func(do []order) []order {
		g.timer = nil
		if l.grant != g || !g.idle {
			return do
		}
		if left := l.keep() - l.Clock.Since(g.since); left > 0 {
			g.timer = l.Timers.AfterFunc(left, func() { l.expire(g) })
			return do
		}
		return l.giveBack(g, do)
	})
}

// lapse is called when a renewal is due. It gives an idle lease back that was
// not used since the last time, and reports whether it does.
func (g *grant) lapse() (lapsed bool) {
	l := g.lock
	if l.Retention == 0 {
		return false
	}
	l.happens(func(do []order) []order {
		lapsed = l.grant == g && g.idle && !g.since.After(g.tick)
		g.tick = l.Clock.Now()
		if lapsed {
			return l.giveBack(g, do)
		}
		return do
	})
	return lapsed
}

// recallLocked takes in what the mailbox tells the ID of g.
func (l *Lock) recallLocked(g *grant, s notify.Signal, do []order) []order {
	if s.Round != 0 { // of the grant itself
		return do
	}
	if g.hears || g.listening { // else the mailbox may just have opened
		g.watch.hinted = g.watch.hinted || s.Token == 0 // else a try asks
		do = l.wantLocked(g, do)
	}
	if s.Token != 0 {
		g.asked = true
		if g.holders > 0 && !g.answering {
			g.answering = true
			go l.answer(g)
		}
	}
	return do
}

// wantLocked takes in that others want the lock. The turn of this process
// counts from now, if it hears of others.
func (l *Lock) wantLocked(g *grant, do []order) []order {
	if g.hears && !g.wanted {
		g.turn = l.Clock.Now()
		if l.observed() {
			l.recalled = g
		}
	}
	return l.want(g, do)
}

// answer answers requests that do not queue: the lock is in use.
func (l *Lock) answer(g *grant) {
	ctx, cancel := context.WithTimeout(context.Background(), l.pursuit())
	defer cancel()
	_, err := send.Wait(ctx, func() error { return l.server.ReportInUse(ctx, g.id, l.ttl) })
	if send.IsPanic(err) {
		l.log().Error("warlock: a client hook panicked in the background", "panic", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	g.answering = false
}

// pursuit is for how long a request that does not queue waits for a holder's
// answer, in real time.
func (t *terms) pursuit() time.Duration { return min(maxPursuit, t.ttl/10) }

const (
	maxPursuit   = 50 * time.Millisecond
	firstPursuit = 250 * time.Microsecond
)

// Yield gives the grant back that is idle, if one is, and waits for the releases
// that are under way.
func (l *Lock) Yield(ctx context.Context) error { return repanic(l.YieldNoPanic(ctx)) }

// YieldNoPanic is Yield, but returns the panic of a hook as an error.
func (l *Lock) YieldNoPanic(ctx context.Context) error {
	l.check()
	var do []order
	l.locked(func() {
		if g := l.grant; g != nil && g.idle {
			do = l.serveLocked(l.giveBack(g, nil))
		}
	})
	for _, o := range do {
		err := l.free(ctx, o.grant, l.answerTime())
		if err != nil && !errors.Is(err, lease.ErrLost) { // else it was nobody's
			return err
		}
	}
	var released chan struct{}
	l.locked(func() {
		if l.freeing > 0 && l.released == nil {
			l.released = make(chan struct{})
		}
		released = l.released
	})
	if released == nil {
		return nil
	}
	select {
	case <-released:
		return nil
	case <-ctx.Done():
		return l.server.WrapContextError(ctx, "yield", errNotYet)
	}
}

// YieldAsync is Yield for a caller that does not wait.
func (l *Lock) YieldAsync() {
	l.happens(func(do []order) []order {
		if g := l.grant; g != nil && g.idle {
			return l.giveBack(g, do)
		}
		return do
	})
}

// IdleSince reports whether Yield would give a grant back or wait for a
// release, and since when the grant is idle. That is zero if it goes back
// already.
func (l *Lock) IdleSince() (since time.Time, yields bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.grant != nil && l.grant.idle {
		return l.grant.since, true
	}
	return since, l.freeing > 0
}

// IdleCount returns how many leases are idle, of l and the locks like it.
func (l *Lock) IdleCount() int { return int(l.idles.Load()) }

// A RetentionStats is what a process remembers of a lock between two grants, in order to
// retain it only where that pays.
type RetentionStats struct {
	used   time.Time     // when this process last unlocked it; zero: not yet
	cooled time.Time     // the lock is not retained until then
	pause  time.Duration // the last cool-down
}

// The pauses for which a lock is not retained after a recall double from
// firstPause to lastPause.
const (
	firstPause = 10 * time.Millisecond
	lastPause  = 10 * time.Second
)

// paid is how often a lease must be used again before its recall, to have been
// worth it. A recall costs another process about as much as a use saves.
const paid = 4

// pays reports whether to retain the lock that is asked for at now: it was used
// less than keep ago, when a lease would still be idle.
func (p *RetentionStats) pays(now time.Time, keep time.Duration) bool {
	return !p.used.IsZero() && now.Sub(p.used) < keep && !now.Before(p.cooled)
}

// recalled notes that others wanted the lock, whose lease had been idle and used
// again so often.
func (p *RetentionStats) recalled(now time.Time, uses int) {
	p.used = now
	switch {
	case uses >= paid:
		p.pause /= 2
		return
	case now.Before(p.cooled):
		return
	}
	p.pause = min(max(2*p.pause, firstPause), lastPause)
	p.cooled = now.Add(p.pause)
}

// kept notes that the idle lease went back without a recall.
func (p *RetentionStats) kept(now time.Time) { p.used, p.pause = now, p.pause/2 }
