package lock

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// locked calls f with mu held. The caller's Clock runs under mu, so every
// critical section must release mu when it panics.
func (l *Lock) locked(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

// happens has the station take in an event of the background, and has done what
// follows.
func (l *Lock) happens(event func(do []order) []order) {
	var do []order
	var recalled *grant
	l.locked(func() {
		do = l.serveLocked(event(nil))
		recalled, l.recalled = l.recalled, nil
	})
	if recalled != nil {
		l.announce(Event{Kind: Recalled, Mode: recalled.mode})
	}
	l.carryOut(context.Background(), do)
	l.tidy()
}

// serveLocked tells the goroutines that are served, and returns what else is to
// be done.
func (l *Lock) serveLocked(do []order) (rest []order) {
	rest = do[:0]
	for _, o := range do {
		switch o.task {
		case hold:
			if l.observed() {
				o.to.path = l.pathLocked(o.grant, o.to)
			}
			o.to.hold = l.passLocked(o.grant)
		case fail:
			l.failLocked(o.to)
		default:
			l.beforeLocked(o)
			rest = append(rest, o)
			continue
		}
		o.to.serve()
	}
	if has := l.grant != nil; has != l.hasGrant.Load() {
		l.hasGrant.Store(has)
	}
	if len(l.line) == 0 {
		l.unwatchLocked()
	}
	l.updateWatcherLocked()
	return rest
}

// beforeLocked records what the next request must know of o, which is carried out
// after mu is released.
func (l *Lock) beforeLocked(o order) {
	switch {
	case o.task == withdraw && o.claim.trace != cleanup.Clean:
		l.orphanWaiter(o.claim.id, l.problem)
	case o.task == free:
		l.returnsLocked(o.grant)
		if len(l.line) > 0 { // they have waited behind it, and now wait for Redis
			l.refuse(refusal{holder: o.grant.id, at: l.Clock.Now()})
			l.asked = cmp.Or(l.asked, time.Now())
		}
	}
}

// carryOut does what the station wants, in the background.
func (l *Lock) carryOut(ctx context.Context, do []order) {
	for _, o := range do {
		ctx, done := context.WithoutCancel(ctx), l.track()
		go func() {
			defer done()
			send.GrowStack()
			l.perform(ctx, o)
		}()
	}
}

// perform does one thing that the station wants, and returns when it is done.
func (l *Lock) perform(ctx context.Context, o order) {
	switch o.task {
	case ask:
		ctx, cancel := context.WithTimeout(ctx, l.answerTime())
		defer cancel()
		// A request that is given up may overtake the release that follows. The
		// lock is then nobody's until it is released once more (sweep). So the
		// answer is waited for, while ctx lasts.
		var r protocol.Request
		l.locked(func() {
			o.claim.cancel = cancel
			r = l.prepareLocked(o.claim)
		})
		l.ask(send.WithoutDeadline(ctx), o.claim, r)
	case look:
		l.look(ctx, o.grant)
	case withdraw:
		l.withdraw(o.claim)
	case free:
		err := l.free(ctx, o.grant, patience)
		if err != nil && !errors.Is(err, ErrLeaseLost) && !errors.Is(err, redis.ErrClosed) {
			l.logReleaseError("background", err)
		}
	}
}
