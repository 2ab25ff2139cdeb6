package lock

import (
	"context"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// atOnce returns the hold of a goroutine that need not wait, or nil.
func (l *Lock) atOnce(ctx context.Context, mode Mode) *Hold {
	l.check()
	if !l.hasGrant.Load() || ctx.Err() != nil {
		return nil
	}
	var now time.Time
	if mode == Read { // not under mu, for which many readers come
		now = l.Clock.Now()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case len(l.line) > 0 || !l.grant.covers(mode): // a writer that waits reads no clock
		return nil
	case mode == Write:
		now = l.Clock.Now()
	}
	if do := l.updateLocked(now, nil); len(do) > 0 {
		l.carryOut(ctx, l.serveLocked(do))
	}
	if l.admit(mode) {
		return l.passLocked(l.grant)
	}
	return nil
}

// await has the station serve w, and waits for that until ctx ends. It reports
// whether w has the lock.
func (l *Lock) await(ctx context.Context, w *waiter) bool {
	for {
		asked := l.arrive(ctx, w)
		if asked && ctx.Err() != nil || w.woken != nil && !l.sleep(ctx, w) {
			l.giveUp(w)
			return false
		}
		if w.woken == nil && !w.served { // abandonLate
			continue
		}
		if w.gone != nil {
			farewell(w.gone)
		}
		if w.hold == nil || w.hold.grant.lease.Err() == nil {
			return w.hold != nil
		}
		w.dispose() // the process was stopped, or a request took long, between the grant and now
		w.again()
	}
}

// arrive puts w in the line. If the process then has to ask Redis for w, the
// goroutine may make that request itself. arrive reports whether it did.
func (l *Lock) arrive(ctx context.Context, w *waiter) (asked bool) {
	if l.gate != nil {
		l.gate.enter(w)
		return false
	}
	var space [4]order
	do, c, r := l.enqueue(ctx, w, space[:0])
	if c == nil {
		l.carryOut(w.ctx, do)
		return false
	}
	if ctx.Done() != nil {
		timeout := send.WithTimeout(ctx, itself)
		defer timeout.Stop()
		ctx = timeout
	}
	l.ask(ctx, c, r)
	return true
}

// enqueue puts w in the line. It returns either orders to carry out, or a claim
// whose request r the goroutine makes itself.
func (l *Lock) enqueue(
	ctx context.Context, w *waiter, do []order,
) (rest []order, c *claim, r protocol.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w.came == 0 {
		w.came = l.refusals + 1
	}
	if !l.written() { // else its unlock looks
		do = l.updateLocked(l.Clock.Now(), do)
	}
	do = l.serveLocked(l.enter(w, do))
	if len(do) != 1 || do[0].task != ask || l.line[0] != w || !l.asksItself(ctx) {
		if !w.served {
			l.sleepLocked(w)
		}
		return do, nil, r
	}
	c = do[0].claim
	c.asker, c.cancel = w, nil
	return nil, c, l.prepareLocked(c)
}

// itself is for how long, in real time, a goroutine whose context may end makes
// a request itself. It does not notice meanwhile that its context was cancelled.
const itself = 500 * time.Millisecond

// asksItself reports whether a goroutine makes its process's request, instead of
// another that it would have to start. Behind a network, that makes a free lock about
// 5 % faster, and 256 busy keys 30 %.
func (l *Lock) asksItself(ctx context.Context) bool {
	if ctx.Done() == nil {
		return true
	}
	if l.Replicas > 0 { // the server may wait for them for longer than itself
		return false
	}
	deadline, dated := ctx.Deadline()
	soon := dated && time.Until(deadline) < itself || l.MaxWait > 0 && l.MaxWait < itself
	return !soon && l.server.HonorsDeadline()
}

// dismissLocked takes in that no goroutine makes the request of c itself any
// more. If that goroutine is still in the line, it sleeps from now on.
func (l *Lock) dismissLocked(c *claim) {
	if c.asker != nil && slices.Contains(l.line, c.asker) {
		l.sleepLocked(c.asker)
	}
	c.asker = nil
}

// handsOver has another goroutine go on with a request, if the goroutine that
// made it with ctx has waited for itself.
func (l *Lock) handsOver(ctx context.Context, c *claim) bool {
	deadline, dated := ctx.Deadline()
	if !dated || time.Now().Before(deadline) {
		return false
	}
	l.locked(func() {
		c.trace.Merge(cleanup.Unknown)
		l.dismissLocked(c)
	})
	l.carryOut(ctx, []order{{task: ask, claim: c}})
	return true
}

// sleepLocked prepares w to be woken.
func (l *Lock) sleepLocked(w *waiter) {
	w.woken = make(chan struct{}, 2) // for Observers, and when it is served
	l.turns = l.turns || l.grant != nil && l.grant.holders > 0
	if l.claim == nil || !l.claim.asking || l.line[0] != w {
		l.wakeLocked(w)
	}
	if !w.try {
		l.watchLocked()
	}
}

// sleep waits until w is served, and returns false if ctx ends first.
func (l *Lock) sleep(ctx context.Context, w *waiter) bool {
	for ended := ctx.Done(); ; {
		if ended == nil { // a select of one channel takes longer
			<-w.woken
		} else {
			select {
			case <-w.woken:
			case <-ended:
				return false
			}
		}
		if !l.observed() {
			return true
		}
		var served, refused bool
		l.locked(func() { served, refused = w.served, w.refused })
		if refused {
			l.waits(w)
		}
		if served {
			return true
		}
	}
}

// giveUp takes w out of the line, whose context has ended.
func (l *Lock) giveUp(w *waiter) {
	leave := l.leaveStation
	if l.gate != nil {
		leave = l.gate.leave
	}
	if served := leave(w); served && w.hold != nil {
		farewell(w.dispose())
		w.hold = nil
	}
}

// leaveStation takes w out of the station, or reports that it was served in the meantime.
func (l *Lock) leaveStation(w *waiter) (served bool) {
	var do []order
	var gone <-chan struct{}
	l.locked(func() {
		if served = w.served; !served {
			l.tellLastLocked(w)
			do = l.serveLocked(l.abandonLate(l.leave(w, nil)))
			gone = l.goneLocked(do)
		}
	})
	if served {
		return true
	}
	l.carryOut(w.ctx, do)
	if gone == nil || !farewell(gone) {
		l.forget()
	}
	return false
}

// farewell waits until nothing of a wait is left in Redis, so that a process
// that ends right after leaves nothing there. It reports whether that is so
// within patience. That is real time, as the process is real.
func farewell(gone <-chan struct{}) bool {
	const patience = 100 * time.Millisecond
	timer := time.NewTimer(patience)
	defer timer.Stop()
	select {
	case <-gone:
		return true
	case <-timer.C:
		return false
	}
}
