package lock

import (
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/lease"
)

// A tenure is what Redis has granted to an ID, until the release or loss of its
// lease. The mu of the Lock guards what changes.
type tenure struct {
	identity
	lock  *Lock
	lease lease.Lease
	hold  *Hold // of the goroutine that writes, of all that read, or of the next if none does
	alone bool  // Redis granted the lock at once: probably nobody else wants it

	firstHold Hold // allocated with the grant, because most grants have no other

	first int64     // the token of the first hold
	last  int64     // the highest of those that were reserved with it
	turn  time.Time // when this process's turn began: at the grant, or when it heard of others
	known time.Time // when the grant was known here, in real time

	passed int64     // how often the lock was handed off in this turn
	users  int       // how many goroutines have got the lock, and came to use it
	lastIn time.Time // when the last one got it, with MinHold

	// Of readers.
	quietAt   time.Time // when Redis last said that nobody waits; zero: it did not
	listening bool      // the mailbox was open before that
	looks     backoff.Backoff

	began []time.Time // when the goroutines got the lock, for Observers

	overdue *time.Timer // calls disown; nil: no holder has lost the lease

	watch watch

	rest
}

// grantLocked has the process hold the lock, which Redis has granted to c. It
// returns an error if the answer came too late.
func (l *Lock) grantLocked(c *claim, token int64, alone bool, do []order) ([]order, error) {
	now := l.Clock.Now()
	g := &grant{mode: c.mode, tenure: tenure{
		identity: c.identity, lock: l, alone: alone,
		first: token, last: token + c.reserve, turn: now, known: time.Now(), looks: polls,
	}}
	err := g.lease.Start(lease.Config{
		Clock: l.Clock, TTL: l.ttl, RenewFor: l.RenewFor(), Timers: l.Timers, Jitter: l.RenewalJitter,
		Renewer: (*renewer)(g),
	}, c.sent)
	if err != nil {
		return do, err
	}
	g.firstHold.grant, g.firstHold.fence = g, token
	g.hold = &g.firstHold
	if c.timer != nil {
		c.timer.Stop()
	}
	l.note(now, nil)
	l.crowded = !alone
	l.refusal = refusal{}
	if alone {
		g.quietAt, g.listening = now, c.listening
	}
	g.hears = c.retains && alone && c.listening
	g.wanted = c.called && c.listening
	g.watch.hinted = g.wanted
	if listens := g.hears || g.mode == Read && g.listening; !listens && g.member != nil {
		g.member.Suspend()
	}
	if old := l.grant; old != nil { // readers, whose leases have ended: Redis grants no other way
		old.lease.MarkTaken()
	}
	if do == nil {
		do = c.space[:0]
	}
	return l.granted(g, do), nil
}

// passLocked returns the hold of one more goroutine under g, which has the lock
// from now on.
func (l *Lock) passLocked(g *grant) *Hold {
	l.stuck.gots++
	l.reusedLocked(g)
	g.users++
	if l.watcher != g.hold { // a closed channel concerns only earlier readers
		g.hold.wanted = nil
	}
	if l.MinHold > 0 {
		g.lastIn = l.Clock.Now()
	}
	if l.MaxHold > 0 { // counts from the last goroutine
		g.lease.AddHolder(l.Clock.Now())
	}
	if l.NoRenewal { // each reader gets a whole ttl
		g.unsure = true
	}
	return g.hold
}

// updateLocked has the station take in what time has changed until now: whether
// the lease has ended, and whether it is long ago that no other process wanted
// the lock.
func (l *Lock) updateLocked(now time.Time, do []order) []order {
	g := l.grant
	if g == nil {
		return do
	}
	renewed := g.lease.CanAddHolder(now) // else it has ended, or ends soon
	switch {
	case !renewed && g.lease.Err() != nil:
		return l.lose(g, do)
	case !renewed && g.idle:
		return l.giveBack(g, do)
	}
	if g.mode == Read {
		recent := now.Sub(g.quietAt) < HandOffTime || g.listening && l.box.Active()
		g.unsure = g.unsure || g.quietAt.IsZero() || !recent || !renewed
	}
	return do
}
