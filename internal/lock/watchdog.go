package lock

import (
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A watchdog checks on a Lock once per TTL while goroutines wait. It logs if they
// have waited that long for the same holder, and warns if that may be a deadlock.
// It also abandons a request that hangs. Lock.mu guards the fields.
type watchdog struct {
	acquisitions uint64      // number of times that a goroutine got the lock
	reported     string      // the last holder that was logged
	timer        *time.Timer // calls onTimer, in real time; nil if not running

	// As of the start of the timer.
	holder string
	before uint64 // acquisitions
	since  time.Time
}

func (w *watchdog) startLocked(l *Lock) {
	if w.timer == nil {
		w.holder = l.currentHolderLocked().holder
		w.before = w.acquisitions
		w.since = l.cfg.clock.Now()
		w.timer = time.AfterFunc(l.cfg.ttl, func() { w.onTimer(l) })
	}
}

// stopLocked stops the timer, which would keep an unused Lock in memory.
func (w *watchdog) stopLocked() {
	if w.timer != nil {
		w.timer.Stop()
		w.timer = nil
	}
}

func (w *watchdog) onTimer(l *Lock) {
	last, waited, stuck := w.check(l)
	l.dispatch(l.abandonStale)
	if !stuck {
		return
	}
	holder := last.holder
	data := protocol.IsData(last.holder, last.remaining)
	if data {
		holder = "data that is not a lock"
	}
	const message = "warlock: waited longer than the TTL for the same holder; " +
		"it may be stuck, have no expiry, or be this goroutine (locks are not reentrant)"
	if own, _ := l.cfg.group.subscriber.NewID(""); !data && last.remaining >= 0 &&
		!protocol.SameClient(own, holder) { // as a standby does for its leader
		l.log().unlimited().Debug("warlock: still waiting for another process",
			"holder", holder, "waited", waited)
		return
	}
	// A client may have thousands of Locks on one key, so these lines need the rate limit.
	if first := l.log().record(message, "", errors.New("held by "+holder)); first != nil {
		l.log().unlimited().Warn(message, "holder", holder, "waited", waited)
	}
}

// check returns the holder, how long goroutines have waited for it, and whether
// to log that. It restarts the timer if goroutines still wait.
func (w *watchdog) check(l *Lock) (last refusal, waited time.Duration, stuck bool) {
	cfg := l.cfg
	l.mu.Lock()
	defer l.mu.Unlock()
	last = l.currentHolderLocked()
	waited = cfg.clock.Since(w.since)
	waiting := l.state.waiters.len > 0
	recent := cfg.clock.Since(last.at) < cfg.ttl/2 // waiters refresh more often
	fresh := last.stuck || l.last.err == nil && recent
	same := last.holder != "" && last.holder == w.holder && w.acquisitions == w.before
	normal := l.limit > 0 && protocol.LimitOf(last.holder) > 0 // a wait for a permit may be long
	stuck = waiting && fresh && same && !normal && last.holder != w.reported && waited >= cfg.ttl
	if stuck {
		w.reported = last.holder
	}
	w.timer = nil
	if waiting {
		w.startLocked(l)
	}
	return last, waited, stuck
}
