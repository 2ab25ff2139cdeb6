package lock

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/send"
)

// A Lock is one lock key in this process. It passes each event to its state machine under mu, and
// performs the actions that this returns. It must come from a constructor or be initialized by a
// Template, and must not be copied. It is safe for concurrent use.
type Lock struct {
	// These do not change after initialization.
	cfg     *config
	opts    *CallOptions // for calls of its methods; the calls of Acquire bring their own
	backend backend
	parent  Parent
	permit  *permit // nil unless the Lock only keeps a grant of a gate

	// asker has the options of the call for which the last request was sent. Its
	// logger gets the problems of the wait.
	asker atomic.Pointer[CallOptions]

	// hasGrant mirrors state.grant != nil, so the fast path can give up without mu.
	hasGrant atomic.Bool

	// writerSeen implies state.hasWriter. The first try that a writer refuses sets it, so that
	// later ones need no mu, and a lock that nobody tries pays nothing.
	writerSeen atomic.Bool

	mu          sync.Mutex // guards the following, and all waiters and grants in state
	state       state
	claim       *claim.Claim // the one that state.claim describes, or nil
	sender      *waiter      // the waiter whose goroutine sends its request, if any
	last        lastResult
	stats       *RetentionStats // nil without Retention
	recalled    *grant          // its Recalled event is to be emitted when mu is unlocked
	watchdog    *watchdog       // nil until a goroutine has had to wait
	released    chan struct{}   // if not nil, closed when no release is in flight any more
	hadHandOffs bool            // a goroutine has waited for another, so reserve tokens
	retains     bool            // the claim asks for a grant that can be retained
}

// New returns the lock on key. It panics on an invalid argument.
func New(r driver.Redis, key string, ttl time.Duration, o *Options) *Lock {
	return mustServerGroup(r, key, ttl, o, unbatched).mustLock(key, ttl, o)
}

// NewQuorum is New for a lock that is held on a majority of the servers.
func NewQuorum(servers []driver.Redis, key string, ttl time.Duration, o *Options) *Lock {
	return mustQuorumGroup(servers, key, ttl, o, unbatched).mustLock(key, ttl, o)
}

func (g *group) mustLock(key string, ttl time.Duration, o *Options) *Lock {
	cfg, b := g.mustOpen(key, key, ttl, o.Settings)
	l := new(Lock)
	l.bind(cfg, &o.Call, b, noParent{})
	return l
}

func (l *Lock) bind(cfg *config, opts *CallOptions, b backend, parent Parent) {
	l.cfg = cfg
	l.opts = opts
	l.backend = b
	l.parent = parent
	l.asker.Store(opts)
	if cfg.Retention > 0 {
		l.stats = new(RetentionStats)
	}
}

// now returns the time on the injected clock.
func (l *Lock) now() time.Time { return l.cfg.clock.Now() }

func (l *Lock) subscriber() notify.Source { return l.cfg.group.claims.Subscriber }

// reporterFor returns the reporter of a call on l.
func (l *Lock) reporterFor(opts *CallOptions) reporter {
	return reporter{cfg: l.cfg, opts: opts, key: l.backend.Key()}
}

// reporter returns the reporter for the problems of the current wait.
func (l *Lock) reporter() reporter { return l.reporterFor(l.asker.Load()) }

// Retire reports whether l is unused: nothing is held, awaited or in flight.
// If so, the caller must drop l, and may pass stats to the next Lock on the key.
func (l *Lock) Retire() (stats *RetentionStats, retired bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.stats, l.state.unused()
}

func (l *Lock) unused() bool {
	_, retired := l.Retire()
	return retired
}

func (l *Lock) acquireFast(ctx context.Context, mode Mode, opts *CallOptions, scope scope) *Hold {
	if !l.hasGrant.Load() || ctx.Err() != nil {
		return nil
	}
	var now time.Time
	if mode == Read { // outside mu, which many readers contend for
		now = l.now()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.state.waiters.len > 0 || !l.state.admits(mode):
		return nil
	case mode == Write: // only now, so a writer that must wait does not read the clock
		now = l.now()
	}
	if do := l.checkGrantAgeLocked(now, nil); len(do) > 0 {
		l.performLocked(do)
	}
	if l.state.tryAddHolder(mode) {
		return l.addHolderLocked(l.state.grant, opts, scope)
	}
	return nil
}

func (l *Lock) refuses(mode Mode) bool {
	if l.writerSeen.Load() {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state.hasWriter() {
		l.writerSeen.Store(true)
	}
	return l.state.refuses(mode)
}

func (l *Lock) enqueue(ctx context.Context, w *waiter) (sent bool) {
	if !w.joined {
		l.join(w)
	}
	own := w.sends
	w.joined, w.sends = false, nil
	if own != nil && !own.Run(ctx) {
		l.locked(func() { l.endSendingLocked(w) })
	}
	return own != nil
}

// enqueueWith begins enqueue for the try w, and adds its request to b if it has one. It reports
// whether w has yet to be served.
func (l *Lock) enqueueWith(ctx context.Context, w *waiter, b *send.Bundle) (waits bool) {
	l.join(w)
	w.joined = true
	if w.sends != nil {
		w.sends.AddTo(ctx, b, w.end)
		return true
	}
	return w.wake != nil
}

// join adds w to the queue. If that needs a request which w may send, it sets w.sends.
func (l *Lock) join(w *waiter) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var space [4]action
	do := space[:0]
	s := &l.state
	w.firstRefusal = cmp.Or(w.firstRefusal, l.firstRefusalLocked())
	if s.grant != nil && !s.hasWriter() { // a writer's unlock checks the lease
		do = l.checkGrantAgeLocked(l.now(), do)
	}
	if l.claim != nil && s.claim.mode == w.mode && !w.try {
		l.claim.InheritLocked()
	}
	do = s.onEnqueue(w, do)
	if slices.ContainsFunc(do, action.isRequest) && l.maySendLocked(w) {
		l.sender = w
	}
	l.performLocked(do)
	l.updateClaimLocked()
	if l.sender == w {
		w.sends = l.claim
	} else if !w.served {
		l.prepareSleepLocked(w)
	}
}

// maySendLocked reports whether w may send a request on its own goroutine. See [claim.Claim.Run].
func (l *Lock) maySendLocked(w *waiter) bool {
	mayGiveUp := w.try || w.ctx.Done() != nil // a try always has a timeout
	return l.state.waiters.first == w && !(l.cfg.group.claims.OnQuorum && mayGiveUp)
}

// endSendingLocked records that w, which may be nil, no longer sends a request. If it is still
// queued, it sleeps from now on.
func (l *Lock) endSendingLocked(w *waiter) {
	if l.sender == w {
		l.sender = nil
	}
	if w != nil && w.listed && w.wake == nil {
		l.prepareSleepLocked(w)
	}
}

// updateClaimLocked tells the claim that a waiter has joined or left.
func (l *Lock) updateClaimLocked() {
	if l.claim != nil {
		l.claim.UpdateLocked()
	}
}

func (l *Lock) prepareSleepLocked(w *waiter) {
	s := &l.state
	w.wake = make(chan struct{}, 1)
	l.hadHandOffs = l.hadHandOffs || s.grant != nil && s.grant.holders > 0
	if !s.claim.inFlight || s.waiters.first != w {
		w.markWaiting()
	}
	if !w.try {
		l.startWatchdogLocked()
	}
}

// dequeue removes w. Unless other waiters inherit the claim, it waits briefly for its withdrawal.
func (l *Lock) dequeue(w *waiter, why reason) (served bool) {
	var awaitWithdrawal func()
	l.locked(func() {
		served = w.served
		if served {
			return
		}
		l.explainGiveUpLocked(w, why)
		before := l.state.claim
		do := l.state.onGiveUp(w, nil)
		if l.claim != nil && !l.claim.IsStaleLocked() && !l.state.inherits(before) {
			awaitWithdrawal = l.claim.LeaveLocked(why == canceled, l.last.err)
		}
		l.performLocked(l.abandonStaleLocked(do))
		l.updateClaimLocked()
	})
	if awaitWithdrawal != nil {
		awaitWithdrawal()
	}
	return served
}

// locked calls f with mu held. The user's Clock runs under mu and may panic, so
// every critical section defers its unlock.
func (l *Lock) locked(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

// dispatch handles a background event, such as a signal or a timer. It calls
// event with mu held, and performs the actions that it returns.
func (l *Lock) dispatch(event func(do []action) []action) {
	var do []action
	var recalled *grant
	l.locked(func() {
		do = l.applyLocked(event(nil))
		recalled, l.recalled = l.recalled, nil
	})
	if recalled != nil {
		recalled.reporter().emitIsolated(Event{Kind: Recalled, Mode: recalled.mode})
	}
	l.start(context.Background(), do)
	l.afterEvent()
}

// afterEvent tells those who keep l that a background event was handled. mu must not be held.
func (l *Lock) afterEvent() {
	if p := l.permit; p != nil {
		p.gate.locked(p.updateLocked)
	}
	l.parent.DropIfUnused()
}

// performLocked performs all the actions, in the background if they wait for Redis.
func (l *Lock) performLocked(do []action) {
	l.start(l.valuesLocked(), l.applyLocked(do))
}

// valuesLocked returns the context whose values go with the requests that l starts.
func (l *Lock) valuesLocked() context.Context {
	if w := l.state.waiters.first; w != nil {
		return w.ctx
	}
	return context.Background()
}

// applyLocked performs the actions that serve waiters or concern the claim. It returns those that
// wait for Redis, for the caller to start or perform.
func (l *Lock) applyLocked(do []action) (remote []action) {
	if l.writerSeen.Load() && !l.state.hasWriter() {
		l.writerSeen.Store(false)
	}
	remote = do[:0]
	for _, a := range do {
		switch a.kind {
		case doHold:
			r := &a.waiter.result
			r.path = a.grant.path()
			r.waited = l.hasWaitedLocked(a.waiter, a.grant)
			r.hold = l.addHolderLocked(a.grant, a.waiter.opts, a.waiter.scope)
			a.waiter.serve()
		case doFail:
			l.explainFailureLocked(a.waiter)
			a.waiter.serve()
		case doRequest:
			l.requestLocked()
		case doWithdraw:
			l.claim.WithdrawLocked(l.last.err)
			l.claim = nil
		case doRelease:
			l.beforeReleaseLocked(a.grant)
			remote = append(remote, a)
		case doCheck:
			remote = append(remote, a)
		}
	}
	if has := l.state.grant != nil; has != l.hasGrant.Load() {
		l.hasGrant.Store(has)
	}
	if l.state.waiters.len == 0 {
		l.watchdog.stopLocked()
	}
	l.state.grant.updateWatcherLocked()
	for _, lost := range l.state.lostReads {
		lost.updateWatcherLocked()
	}
	return remote
}

// stopTimer stops t, which may be nil.
func stopTimer(t clockwork.Timer) {
	if t != nil {
		t.Stop()
	}
}

// start performs each action that applyLocked has returned on a goroutine of its own.
func (l *Lock) start(ctx context.Context, do []action) {
	for _, a := range do {
		done := l.cfg.group.track()
		go func() {
			defer done()
			if a.kind == doCheck {
				a.grant.checkForWaiters(context.WithoutCancel(ctx))
			} else {
				l.releaseInBackground(a.grant)
			}
		}()
	}
}
