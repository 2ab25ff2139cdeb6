package lock

import (
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A stuck notices that goroutines wait for longer than the ttl behind one
// holder, which may be one of themselves. One timer looks after all goroutines
// that wait for a lock. The mu of the Lock guards it.
type stuck struct {
	timer  *time.Timer // runs lookAround, in real time; nil: does not run
	behind string      // the ID that had the lock when the timer was armed
	gots   uint64      // how often a goroutine of this process has got the lock
	before uint64      // gots when the timer was armed
	since  time.Time   // when that was
	warned string      // the ID of which the log has been told
}

// watchLocked arms the timer unless it runs.
func (l *Lock) watchLocked() {
	if s := &l.stuck; s.timer == nil {
		s.behind, s.before, s.since = l.lastKnownLocked().holder, s.gots, l.Clock.Now()
		s.timer = time.AfterFunc(l.ttl, l.lookAround)
	}
}

// unwatchLocked stops the timer, which would keep l in memory although no
// goroutine uses it.
func (l *Lock) unwatchLocked() {
	if l.stuck.timer != nil {
		l.stuck.timer.Stop()
		l.stuck.timer = nil
	}
}

// lookAround logs that goroutines wait behind one holder for longer than the
// ttl. Behind those who hold permits, that is the usual case.
func (l *Lock) lookAround() {
	last, waited, long := l.checkStuck()
	l.happens(l.abandonLate)
	if !long {
		return
	}
	behind := last.holder
	if protocol.IsData(behind, last.remaining) {
		behind = "data that is not a lock"
	}
	const message = "warlock: waited longer than the TTL for the same holder; " +
		"it may be stuck, have no expiry, or be this goroutine (locks are not reentrant)"
	// Calls of Acquire, and permits, have a Lock each. The client's log joins their lines.
	if first := l.logLine(message, errors.New("held by "+behind)); first != nil {
		l.log().Warn(message, "holder", behind, "waited", waited)
	}
}

// checkStuck returns the holder and how long goroutines have waited for it, and
// whether to log that. It arms the timer again if goroutines still wait.
func (l *Lock) checkStuck() (last refusal, waited time.Duration, long bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s, last := &l.stuck, l.lastKnownLocked()
	behind, waited := last.holder, l.Clock.Since(s.since)         // by the lock's clock, too
	known := l.problem == nil && l.Clock.Since(last.at) < l.ttl/2 // a claim asks more often
	same := behind != "" && behind == s.behind && s.gots == s.before
	usual := l.limit > 0 && protocol.LimitOf(behind) > 0
	long = !usual && len(l.line) > 0 && known && same && behind != s.warned && waited >= l.ttl
	if long {
		s.warned = behind
	}
	if s.timer = nil; len(l.line) > 0 {
		l.watchLocked()
	}
	return last, waited, long
}
