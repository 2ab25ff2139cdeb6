package lock

import (
	"errors"
	"log/slog"
	"time"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A watchdog checks once per TTL on a Lock whose goroutines wait, or on a gate's permit. It
// logs if the wait has lasted so long for one holder, and warns if that may be a deadlock. It also
// has a request abandoned that hangs. The mutex of the queue guards the fields.
type watchdog struct {
	reported waitID      // the last wait that was logged
	timer    *time.Timer // in real time; nil if not running

	since  time.Time // when the timer was started
	holder string    // at that time
	moved  bool      // a goroutine has got the lock since, or a grant has been released
}

// A longWait describes goroutines that have waited for one holder for a TTL.
type longWait struct {
	holder  busy.Refusal
	waited  time.Duration
	holding *Hold // another lock that one of them seems to hold, or nil
}

// A waitID is equal for the longWaits that are logged only once.
type waitID struct {
	holder string
	nested bool
}

// startLocked starts the timer, which must not be running. holder is the current one, if known.
func (w *watchdog) startLocked(cfg *config, holder string, onTimer func()) {
	w.holder = holder
	w.moved = false
	w.since = cfg.clock.Now()
	w.timer = time.AfterFunc(cfg.ttl, onTimer)
}

// stopLocked stops the timer, which would keep an unused Lock in memory. w may be nil.
func (w *watchdog) stopLocked() {
	if w != nil && w.timer != nil {
		w.timer.Stop()
		w.timer = nil
	}
}

// noteMoveLocked records that the holder is not stuck. w may be nil.
func (w *watchdog) noteMoveLocked() {
	if w != nil {
		w.moved = true
	}
}

// noteHolderLocked records a holder, in case the timer has started before the first reply. w may be
// nil.
func (w *watchdog) noteHolderLocked(holder string) {
	if w != nil && w.holder == "" {
		w.holder = holder
	}
}

// checkLocked returns the wait to log, or nil. last is the current holder, err the error of the
// last request, and holding returns longWait.holding.
func (w *watchdog) checkLocked(
	cfg *config, last busy.Refusal, err error, holding func() *Hold,
) *longWait {
	waited := cfg.clock.Since(w.since)
	recent := cfg.clock.Since(last.At) < cfg.ttl/2 // waiters refresh more often
	fresh := last.Stuck || err == nil && recent
	same := last.Holder != "" && last.Holder == w.holder && !w.moved
	if !fresh || !same || protocol.IsMinHoldID(last.Holder) || waited < cfg.ttl {
		return nil
	}
	wait := &longWait{holder: last, waited: waited, holding: holding()}
	if last.Holder == w.reported.holder && (wait.holding == nil || w.reported.nested) {
		return nil
	}
	w.reported = waitID{holder: last.Holder, nested: wait.holding != nil}
	return wait
}

func (l *Lock) startWatchdogLocked() {
	if l.watchdog == nil {
		l.watchdog = new(watchdog)
	}
	switch {
	case l.watchdog.timer != nil:
	case l.claim != nil && l.claim.IsNewLocked() && l.state.blocker(Write) == nil:
		l.watchdog.startLocked(l.cfg, "", l.onWatchdog) // the last holder may be an earlier claim's
	default:
		l.watchdog.startLocked(l.cfg, l.currentHolderLocked().Holder, l.onWatchdog)
	}
}

func (l *Lock) onWatchdog() {
	var wait *longWait
	l.dispatch(func(do []action) []action {
		l.watchdog.stopLocked()
		if l.state.grant.isCollected() { // it is given back in time
			l.watchdog.noteMoveLocked()
		}
		if l.state.waiters.len > 0 {
			wait = l.watchdog.checkLocked(l.cfg, l.currentHolderLocked(), l.last.err, l.otherHoldLocked)
			l.startWatchdogLocked()
		}
		return l.abandonStaleLocked(do)
	})
	if wait != nil {
		l.reporter().longWait(wait)
	}
}

// startWatchdogLocked starts the watchdog of p, if p still has its claim.
func (p *permit) startWatchdogLocked() {
	if p.claim != nil && p.watchdog.timer == nil {
		p.watchdog.startLocked(p.gate.cfg, p.last.refusal.Holder, p.onWatchdog)
	}
}

func (p *permit) onWatchdog() {
	g := p.gate
	var wait *longWait
	g.locked(func() {
		p.watchdog.stopLocked()
		if p.claim == nil {
			return
		}
		forPermit := g.mode == Permit && protocol.LimitOf(p.last.refusal.Holder) > 0 // may take long
		if p.state == queued && !forPermit {
			wait = p.watchdog.checkLocked(g.cfg, p.last.refusal, p.last.err, p.enclosing.anyHeld)
		}
		p.startWatchdogLocked()
		p.abandonStaleLocked()
	})
	g.parent.DropIfUnused()
	if wait != nil {
		p.reporter().longWait(wait)
	}
}

// otherHoldLocked returns a hold that one of l's waiters seems to have, or nil. A long wait for
// another process is normal for a leader's standby, but may be a deadlock for such a waiter.
func (l *Lock) otherHoldLocked() *Hold {
	for w := range l.state.waiters.from(0) {
		if h := w.enclosing.anyHeld(); h != nil {
			return h
		}
	}
	return nil
}

// longWait warns about wait if it may never end.
func (r reporter) longWait(wait *longWait) {
	const (
		stuck = "warlock: waited longer than the TTL for the same holder; " +
			"it may be stuck, have no expiry, or be this goroutine (locks are not reentrant)"
		nested = "warlock: waited longer than the TTL while holding another lock; " +
			"this is a deadlock if the holder waits for that lock"
	)
	holder := wait.holder.Holder
	own, _ := r.cfg.group.claims.Subscriber.NewID("")
	switch {
	case protocol.IsData(holder, wait.holder.Remaining):
		r.warnOfWait(stuck, "data that is not a lock", wait.waited)
	case wait.holder.Remaining < 0 || protocol.SameClient(own, holder):
		r.warnOfWait(stuck, holder, wait.waited)
	case wait.holding != nil:
		r.warnOfWait(nested, holder, wait.waited, "holding", wait.holding.grant.lock.backend.Key())
	default: // as a standby does for its leader
		r.unlimited(slog.LevelDebug, "warlock: still waiting for another process",
			"holder", holder, "waited", wait.waited)
	}
}

// warnOfWait applies the rate limit, because a client may have thousands of Locks on one key.
func (r reporter) warnOfWait(message, holder string, waited time.Duration, args ...any) {
	if first := r.record(message, "", errors.New("held by "+holder)); first != nil {
		args = append([]any{"holder", holder, "waited", waited}, args...)
		r.unlimited(slog.LevelWarn, message, args...)
	}
}
