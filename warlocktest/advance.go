package warlocktest

import (
	"math"
	"testing/synctest"
	"time"
)

// Advance follows these rules:
//
//  1. The clock moves first and the server's time follows, so the server never
//     expires a lease before the holder's deadline.
//  2. The server's time is updated before each request arrives, so the server
//     never starts a lease earlier than the holder, which counts from sending.
//  3. The clock stops at each lock timer until the work it triggers is done.
//
// There is no way to tell whether the code under test is idle. It is assumed to be
// active when Advance starts, after any event other than a renewal, and while it
// has timers on the clock. During that time, Advance takes short steps and pauses
// after each.
const (
	stepPause   = time.Millisecond // real time between short steps
	activeSteps = 100              // number of short steps after a sign of activity
	stepsPerTTL = 12               // a short step is the TTL divided by this

	// exactFirings is how many times a timer fires on time in one Advance. After
	// that it fires at most stepsPerTTL times per TTL, because a polling waiter
	// would otherwise make a long Advance slow.
	exactFirings = 100
)

// Advance moves the clock and the server's time forward by d. It stops at each
// lock timer and waits for the resulting requests, so locks behave as they would
// against a real server: a held lock is renewed, a stolen lock is detected at its
// next renewal, an unrenewed lease expires, and a waiter retries or times out on
// schedule.
//
// Advance does not wait for the code under test. If a goroutine is about to wait
// for a lock, call [Redis.WaitForWaiters] first. Afterwards, wait for the code's
// result or for [warlock.Lease.Context]. While a lock is held or awaited, other
// timers on the clock fire up to a twelfth of its TTL late and get about 1 ms of
// real time each. To test code that locks and sleeps in a loop, use [Bubble],
// which waits for all goroutines.
//
// Each renewal is a real request, so advancing a day with a 10 s TTL takes about
// 10 s; use a longer TTL to go further. While Redis is down, a waiter's retries cost
// about 4 s per simulated minute. If no lock is held or awaited, the cost does not
// depend on d. If a hook blocks a request, Advance stops waiting for it after one
// second of real time.
//
// In a bubble, Advance sleeps for d and then calls [synctest.Wait].
//
// Advance fails the test if d is negative, or if it would expire a held lock that was
// created without [warlock.WithClock], whose holder could neither renew it nor notice.
func (r *Redis) Advance(d time.Duration) {
	r.t.Helper()
	if d < 0 {
		r.t.Fatalf("warlocktest: Advance(%v): the duration must not be negative", d)
	}
	if r.clock == nil {
		time.Sleep(d)
		synctest.Wait()
		return
	}
	if key, found := r.unclocked.expiredAt(r.clock.Now().Add(d)); found {
		r.t.Fatalf("warlocktest: Advance(%v) would expire the held lock %q, which uses the real "+
			"clock: pass warlock.WithClock(r.Clock()), or use Bubble instead of Start", d, key)
	}
	r.advanceClock(d)
}

// advanceClock is Advance outside a bubble.
func (r *Redis) advanceClock(d time.Duration) {
	r.advanceMu.Lock()
	defer r.advanceMu.Unlock()
	r.timers.each(func(t *timer) { t.fired = 0 })
	began := r.clock.Now()
	for active := activeSteps; ; active-- {
		r.waitIdle()
		if active >= 0 || d == 0 || r.sawEvent.Load() {
			time.Sleep(stepPause)
			r.waitIdle()
		}
		if d == 0 {
			return
		}
		if r.sawEvent.Swap(false) || active == 0 && r.timers.hasNonLockTimers(r.clock) {
			active = activeSteps
		}
		step := r.untilNextTimer(d)
		if active > 0 {
			step = r.shortStep(r.clock.Since(began), step)
		}
		r.timers.advance(r.clock, step)
		r.syncServerTime()
		d -= step
	}
}

// untilNextTimer returns the time until the next lock timer fires, up to limit.
func (r *Redis) untilNextTimer(limit time.Duration) time.Duration {
	r.timers.each(func(t *timer) {
		left := r.clock.Until(t.due)
		if t.fired >= exactFirings {
			left = max(left, r.clock.Until(t.armedAt)+t.clock.ttl/stepsPerTTL)
		}
		if left > 0 {
			limit = min(limit, left)
		}
	})
	return limit
}

// shortStep returns the time from elapsed to the next step boundary, up to limit.
// A step is a twelfth of the shortest TTL among the locks with a timer.
func (r *Redis) shortStep(elapsed, limit time.Duration) time.Duration {
	step := time.Duration(math.MaxInt64)
	r.timers.each(func(t *timer) { step = min(step, t.clock.ttl/stepsPerTTL) })
	return min(limit, step-elapsed%step)
}

// syncServerTime sets the server's time from the clock.
func (r *Redis) syncServerTime() {
	r.syncMu.Lock() // concurrent calls must not move the time backwards
	defer r.syncMu.Unlock()
	r.server.Mini.SetTime(r.clock.Now())
}

// waitIdle waits until the locks have finished the work that is due.
func (r *Redis) waitIdle() {
	timeout := stallTimeout
	if r.network.current() == frozen {
		timeout = frozenStallTimeout
	}
	for range maxRounds {
		r.handoffs.wait(r.server.Mini, &r.waiters)
		r.timers.each(func(t *timer) {
			if t.taskDone == nil && t.hasFiredLocked() {
				t.taskDone = r.work.begin()
			}
		})
		if !r.work.wait(timeout) {
			return
		}
	}
}
