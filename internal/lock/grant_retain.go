package lock

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/guard"
	"github.com/warlock-go/warlock/internal/lazyctx"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/send"
)

// This file implements Retention: the process keeps a grant that has no
// holders, so the next local Lock needs no request. Such a grant is idle. When
// another process requests the lock, Redis recalls it by a notification. Cluster
// file systems do the same (GFS2 glocks; NFSv4 delegations, RFC 8881, 10.2).
//
// Invariants:
//
//  1. Only a recallable grant becomes idle: its ID asks for notifications, the
//     subscriber was active before the request, and the Redis queue was empty. A
//     subscriber that disconnects signals all IDs, which recalls all idle grants.
//  2. A recall may arrive before the reply, twice, or after the release. It is
//     recorded in the claim, or in grant.wanted. A recalled grant is
//     released when no local writer waits, or when its turn ends (grant_handoff.go).
//  3. An idle grant is renewed only if it was used since the last renewal, and
//     is released after maxIdle in any case.
//  4. A recall may be lost. So a renewal that finds waiters counts as one, and
//     the first waiter in Redis repeats the recall with each request.
//
// A TryLock elsewhere does not queue. It recalls the lock and polls briefly
// (claim/exchange.go), until the holder releases it or reports it in use.
//
// Retention costs other processes an extra message. So a lock is retained only
// if it was used recently, and not for a while after a recall (RetentionStats).

// A retentionState is the part of a grant that only a recallable one needs.
type retentionState struct {
	received   time.Time // when the grant arrived, in real time
	tried      bool      // another process has tried to lock without queueing
	idle       bool
	idleSince  time.Time       // when it last became idle
	renewalDue time.Time       // when a renewal was last due, or zero
	timer      clockwork.Timer // calls onIdleTimer; nil if not running
	reuses     int             // number of times that it was used after being idle
}

func (g *grant) isRecallable() bool { return g.retention != nil }

func (g *grant) isIdle() bool { return g.isRecallable() && g.retention.idle }

// shouldRetainLocked reports whether a new claim should use a retaining ID.
func (l *Lock) shouldRetainLocked() bool {
	cfg := l.cfg
	return cfg.mayRetain() && l.stats.worthwhile(l.now(), cfg.maxIdle()) && l.subscriber().Active()
}

// retainLocked makes g idle if it may, and reports whether it did. g's last holder is unlocking.
func (g *grant) retainLocked(now time.Time) bool {
	cfg := g.lock.cfg
	s := g.retention
	if !g.knownUnwanted() {
		return false
	}
	current := g.mode == Write || g.subscribed && !g.needsCheck && g.lock.subscriber().Active()
	if s.tried || !current || !g.nextHold(now) {
		return false
	}
	s.idle = true
	s.idleSince = now
	cfg.group.idleGrants.Add(1)
	if s.timer == nil {
		s.timer = cfg.group.timers.AfterFunc(cfg.maxIdle(), g.onIdleTimer)
	}
	return true
}

// endIdleLocked records that g, which may have been idle, has a new holder.
func (g *grant) endIdleLocked() {
	if g.isIdle() {
		g.retention.idle = false
		g.retention.reuses++
		g.lock.cfg.group.idleGrants.Add(-1)
	}
}

// endRetentionLocked updates the statistics when g is about to be released.
func (g *grant) endRetentionLocked() {
	cfg := g.lock.cfg
	if cfg.Retention == 0 {
		return
	}
	s := cmp.Or(g.retention, new(retentionState)) // the statistics count other grants too
	now := cfg.clock.Now()
	stopTimer(s.timer)
	switch {
	case g.wanted || !g.uncontended:
		g.lock.stats.onRecalled(now, s.reuses)
	case s.idle:
		g.lock.stats.onExpired(now)
	default:
		g.lock.stats.lastUsed = now
	}
	if s.idle {
		cfg.group.idleGrants.Add(-1)
	}
}

// onIdleTimer releases g if it has been idle for maxIdle.
func (g *grant) onIdleTimer() {
	l := g.lock
	s := g.retention
	l.dispatch(func(do []action) []action {
		s.timer = nil
		if l.state.grant != g || !s.idle {
			return do
		}
		if left := l.cfg.maxIdle() - l.cfg.clock.Since(s.idleSince); left > 0 {
			s.timer = l.cfg.group.timers.AfterFunc(left, g.onIdleTimer)
			return do
		}
		return l.state.onFinished(g, do)
	})
}

// releaseIfUnused is called when a renewal is due. It releases g instead if g
// has been idle since the previous one, and reports whether it did.
func (g *grant) releaseIfUnused() (unused bool) {
	l := g.lock
	if l.cfg.Retention == 0 {
		return false
	}
	l.dispatch(func(do []action) []action {
		s := g.retention
		if s == nil {
			return do
		}
		unused = l.state.grant == g && s.idle && !s.idleSince.After(s.renewalDue)
		s.renewalDue = l.now()
		if unused {
			return l.state.onFinished(g, do)
		}
		return do
	})
	return unused
}

// onRecallLocked handles a notification for the ID of the current grant.
func (g *grant) onRecallLocked(signal notify.Signal, do []action) []action {
	if signal.Round != 0 { // a duplicate of the grant itself
		return do
	}
	fromTry := signal.Token != 0
	if g.isRecallable() || g.subscribed { // otherwise the subscriber may just have become active
		g.watch.hinted = g.watch.hinted || !fromTry
		do = g.onWantedLocked(do)
	}
	if fromTry {
		if g.isRecallable() {
			g.retention.tried = true
		}
		if g.holders > 0 && !g.reporting {
			g.reporting = true
			go g.reportInUse()
		}
	}
	return do
}

// onWantedLocked records that another process wants the lock. For a recallable
// grant, the limits on hand-offs count from now.
func (g *grant) onWantedLocked(do []action) []action {
	if g.knownUnwanted() {
		g.turnStart = g.lock.now()
		if g.user.Load().observed() {
			g.lock.recalled = g
		}
	}
	return g.lock.state.onWanted(g, do)
}

// reportInUse records in Redis that g has holders, so that TryLock calls stop polling.
func (g *grant) reportInUse() {
	l := g.lock
	ctx, cancel := context.WithTimeout(context.Background(), l.cfg.claim.RecallTimeout())
	defer cancel()
	err := l.backend.ReportInUse(ctx, g.remote.ID, l.cfg.ttl)
	if guard.IsPanic(err) {
		l.reporter().unlimited(slog.LevelError, "warlock: a client hook panicked in the background",
			"panic", err)
	}
	l.locked(func() { g.reporting = false })
}

// releaseIdleLocked is the event that has an idle grant released.
func (l *Lock) releaseIdleLocked(do []action) []action {
	if g := l.state.grant; g != nil && g.isIdle() {
		return l.state.onFinished(g, do)
	}
	return do
}

// Yield releases the grant if it is idle, and waits for all releases in flight.
func (l *Lock) Yield(ctx context.Context) error {
	l.checkInitialized()
	ctx = OrBackground(ctx)
	r := l.yieldIdle(ctx)
	return repanic(l.afterYield(ctx, r.run(ctx)))
}

// YieldAll is Yield for locks, which must come from one Template. It returns an error for each,
// including a hook's panic.
func YieldAll(ctx context.Context, locks []*Lock) []error {
	ctx, loan := lazyctx.Borrow(ctx)
	defer loan.Return()
	errs := make([]error, len(locks))
	releases := make([]release, len(locks))
	send.Together(ctx, len(locks), func(i int, b *send.Bundle) (blocks bool) {
		releases[i] = locks[i].yieldIdle(ctx)
		return releases[i].addTo(ctx, b)
	}, func(i int) { errs[i] = releases[i].run(ctx) })
	for i, l := range locks {
		errs[i] = l.afterYield(ctx, errs[i])
	}
	return errs
}

// yieldIdle returns the release of the grant, if that is idle.
func (l *Lock) yieldIdle(ctx context.Context) (r release) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if do := l.releaseIdleLocked(nil); len(do) > 0 {
		r = release{grant: l.applyLocked(do)[0].grant, timeout: l.cfg.releaseTimeout(ctx)}
	}
	return r
}

// afterYield returns the error of a yield whose own release has ended with err. It first waits for
// other releases in flight.
func (l *Lock) afterYield(ctx context.Context, err error) error {
	if err != nil && !errors.Is(err, ErrLeaseLost) { // losing an idle grant harms nobody
		return err
	}
	var released chan struct{}
	l.locked(func() {
		if l.state.releasing > 0 && l.released == nil {
			l.released = make(chan struct{})
		}
		released = l.released
	})
	if released == nil {
		return nil
	}
	start := time.Now()
	select {
	case <-released:
		return nil
	case <-ctx.Done():
		return noReplyError(ctx, l.backend, "yield", start)
	}
}

// YieldAsync releases the grant in the background if it is idle.
func (l *Lock) YieldAsync() { l.dispatch(l.releaseIdleLocked) }

// IdleSince reports whether Yield has anything to release or wait for, and
// since when the grant is idle. The time is zero if its release has begun.
func (l *Lock) IdleSince() (since time.Time, yields bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if g := l.state.grant; g != nil && g.isIdle() {
		return g.retention.idleSince, true
	}
	return since, l.state.releasing > 0
}

// RetentionStats is the history of a key that decides whether retaining it pays off.
type RetentionStats struct {
	lastUsed    time.Time // when this process last released it, or zero
	cooldownEnd time.Time // it is not retained before then
	cooldown    time.Duration
}

const (
	// The cooldown after a recall doubles from minCooldown to maxCooldown.
	minCooldown = 10 * time.Millisecond
	maxCooldown = 10 * time.Second

	// minReuses is how often a grant must be reused to make up for its recall,
	// which costs another process about as much as one reuse saves.
	minReuses = 4
)

// worthwhile reports whether the key is not cooling down, and was used so
// recently that a retained grant would still be there.
func (s *RetentionStats) worthwhile(now time.Time, maxIdle time.Duration) bool {
	return !s.lastUsed.IsZero() && now.Sub(s.lastUsed) < maxIdle && !now.Before(s.cooldownEnd)
}

// onRecalled records the release of a grant that another process wanted.
func (s *RetentionStats) onRecalled(now time.Time, reuses int) {
	s.lastUsed = now
	switch {
	case reuses >= minReuses:
		s.cooldown /= 2
	case !now.Before(s.cooldownEnd):
		s.cooldown = min(max(2*s.cooldown, minCooldown), maxCooldown)
		s.cooldownEnd = now.Add(s.cooldown)
	}
}

// onExpired records the release of an idle grant that nobody recalled.
func (s *RetentionStats) onExpired(now time.Time) {
	s.lastUsed = now
	s.cooldown /= 2
}
