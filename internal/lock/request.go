package lock

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A pendingAcquire is the process's attempt to get a grant, from its first
// request until it is granted or withdrawn. It belongs to no goroutine: if the
// first waiter gives up, the next one inherits it. Lock.mu guards all but status.
//
// Invariants:
//
//  1. At most one request is in flight, and retries use the same ID. So a retry
//     after a lost reply finds that its ID already holds the lock.
//  2. A lease counts from before its request was sent. A reply that arrives
//     after the lease would have expired grants nothing.
//  3. A grant notification counts only if it names the last request, and only
//     after that request's reply. So no request of the ID is in flight when the
//     lock is released.
type pendingAcquire struct {
	// The state machine uses only these three fields.
	mode     Mode
	inFlight bool
	queued   bool // it is or may be in the Redis queue

	remote   remoteID
	channel  string // set until Redis has said whether the client may publish there
	retains  bool   // the ID asks to be notified of other requests (see retainer)
	limit    int    // the limit encoded in the ID, for a permit
	position int64  // in the Redis queue, or 0

	status protocol.RequestStatus // shared with the backend, which uses it without Lock.mu

	// replaced are earlier IDs, which encode an old limit. They keep the queue
	// position until the new ID has its first reply.
	replaced []remoteID

	// The last request.
	round        int64     // its sequence number, or 0 if requests do not queue
	sent         time.Time // on the lock's Clock
	sentReal     time.Time
	reserve      int64         // number of extra fencing tokens that it asked for
	subscribed   bool          // the subscriber was active when it was sent
	subscription int64         // number of the subscription at that time
	inline       *waiter       // the waiter whose goroutine will handle the reply, if any
	cancel       func()        // stops waiting for the reply; nil if inline
	granted      notify.Signal // the grant notification for it, if any
	signaled     bool          // another signal has arrived since it was sent

	backoff backoff.Backoff
	timer   clockwork.Timer // schedules the next request; nil until needed

	space [1]action // saves an allocation for the action that follows the grant
}

// A remoteID is an acquisition's ID, and what must be cleaned up when it ends.
type remoteID struct {
	id           string
	registration notify.Registration // nil until a request queues or retains
	state        cleanup.RemoteState
	cleanedUp    chan struct{} // if not nil, closed when nothing of the ID is left in Redis
}

func (r *remoteID) cleanedUpLocked() <-chan struct{} {
	if r.cleanedUp == nil {
		r.cleanedUp = make(chan struct{})
	}
	return r.cleanedUp
}

// detached returns r without the channel that a caller may be waiting on.
func (r remoteID) detached() remoteID {
	r.cleanedUp = nil
	return r
}

// An outcome is the result of exchange.
type outcome struct {
	reply          protocol.AcquireReply
	orphanErr, err error
}

// request sends r, and passes the outcome to onOutcome.
func (l *Lock) request(ctx context.Context, p *pendingAcquire, r protocol.Request) {
	defer l.cfg.track()()
	l.sendRequest(ctx, p, r, func(o outcome) { l.onOutcome(ctx, p, o) })
}

// sendRequest sends r, and calls done with the outcome, even if a hook exits the goroutine.
func (l *Lock) sendRequest(
	ctx context.Context, p *pendingAcquire, r protocol.Request, done func(outcome),
) {
	if r.Round > 0 {
		l.cfg.outage.begin(logger{cfg: l.cfg, opts: l.asker.Load(), key: l.cfg.prefix})
		defer l.cfg.outage.end()
	}
	var o outcome
	send.Finally(func() (err error) {
		o.reply, o.orphanErr, err = l.exchange(ctx, p, r)
		return err
	}, func(err error) {
		o.err = err
		done(o)
	})
}

// onOutcome passes o to onReply, unless the request is repeated in the background.
func (l *Lock) onOutcome(ctx context.Context, p *pendingAcquire, o outcome) {
	if o.err == nil || !l.moveToBackground(ctx, p) {
		l.onReply(ctx, p, o.reply, o.orphanErr, o.err)
	}
}

// exchange sends r, and repeats it until the reply is one that a caller may be given.
// orphanErr is the error to report instead of a refusal that an orphan has caused.
//
// It sends at most 12 requests: the first, 1 with a new ID, 7 to a retaining process (the
// delays that fit into maxRecallTimeout), and maxOrphanWaits. If a connection fails, the
// backend repeats a request up to the client's MaxRetries.
func (l *Lock) exchange(
	ctx context.Context, p *pendingAcquire, r protocol.Request,
) (reply protocol.AcquireReply, orphanErr, err error) {
	orphans, key := l.releaser().orphans()
	start, delays := time.Now(), backoff.New(minRecallPoll, maxRecallTimeout)
	for waits := 0; ; {
		before := orphans.Get(key) // one of these may be released before the reply arrives
		if reply, err = l.backend.Acquire(ctx, r); err == nil && r.Channel != "" {
			l.cfg.subscriber.PublishChecked(reply.CannotPublish)
		}
		switch delay := delays.Next(); {
		case err != nil:
			return reply, nil, requestError(ctx, err, start)
		case reply.Granted:
			return reply, nil, nil
		case reply.CannotPublish != nil: // the script did nothing, and wants an ID that says so
			l.log().subscriberError()
			l.locked(func() { l.newIDLocked(p) })
		case reply.Recalled && time.Since(start)+delay <= l.cfg.recallTimeout():
			l.locked(func() { l.recordInterimLocked(p, reply) })
			<-time.After(delay) // the holder may only be retaining the lock
		default:
			o := blockingOrphan(slices.Concat(before, orphans.Get(key)), reply)
			if o != nil && o.Cause == nil && (r.Round > 0 || waits == maxOrphanWaits) {
				o = nil // an ordinary wait: see orphan.go
			}
			if waits++; o == nil || waits > maxOrphanWaits || !l.awaitOrphan(ctx, o, start) {
				return reply, refusalError(o, reply), nil
			}
			l.locked(func() {
				p.remote.state.Merge(cleanup.StateAfter(reply, nil))
				p.position = reply.Position
			})
		}
		l.locked(func() { r = l.nextRequestLocked(p) })
	}
}

// requestError returns the error to record for a request that has failed with err.
func requestError(ctx context.Context, err error, sent time.Time) error {
	noReply := errNoReply
	switch ctx.Err() {
	case nil:
		if !errors.Is(err, protocol.ErrUnwanted) {
			return err
		}
		noReply = errCutShort
	case context.Canceled:
		noReply = noReplySince(sent)
	}
	if send.IsNotSent(err) {
		return send.NotSent(noReply)
	}
	return noReply
}

// nextRequestLocked builds the next request of p, and records it as sent.
func (l *Lock) nextRequestLocked(p *pendingAcquire) protocol.Request {
	if p.remote.id != "" && p.limit != l.limit { // a new ID takes over the queue position
		p.replaced = append(p.replaced, p.remote.detached())
		p.remote = remoteID{cleanedUp: p.remote.cleanedUp}
	}
	if p.remote.id == "" {
		retains := l.retainer.worthwhileLocked(l.cfg)
		l.newIDLocked(p)
		if retains {
			p.retains, p.remote.id = true, protocol.RetainingID(p.remote.id)
		}
	}
	if w := l.state.waiters.first; w != nil {
		l.asker.Store(w.opts)
	}
	if p.queued {
		p.round++
	}
	if p.timer != nil { // a signal may have cut the delay short
		p.timer.Stop()
	}
	l.subscribeLocked(p)
	p.reserve = l.tokensToReserveLocked(p)
	p.signaled, p.granted = false, notify.Signal{}
	subscription, check := l.cfg.subscriber.Subscription()
	p.subscription = subscription
	p.sent, p.sentReal = l.cfg.clock.Now(), time.Now()
	if l.last.awaitedSince.IsZero() {
		l.last.awaitedSince = p.sentReal
	}
	return protocol.Request{
		ID: p.remote.id, Mode: p.mode, TTL: l.cfg.ttl, Reserve: p.reserve, Limit: l.limit,
		Round: p.round, Position: p.position, CheckSubscribed: p.subscribed && check,
		Channel: p.channel, Contended: l.last.contended, Status: &p.status,
	}
}

// subscribeLocked registers p for notifications before a request that may cause
// one. It starts the subscriber only for retention: a free lock needs none.
func (l *Lock) subscribeLocked(p *pendingAcquire) {
	sub, r := l.cfg.subscriber, &p.remote
	if r.registration == nil && (p.queued || p.retains) {
		r.registration = sub.Register(r.id, l)
	}
	if r.registration != nil && (p.retains || sub.Active()) {
		r.registration.Resume(l.backend)
	}
	p.subscribed = r.registration != nil && sub.Active()
	if l.cfg.mayRetain() { // not earlier, or the signal that it is active could pass for a recall
		sub.KeepActive(l.backend, l.cfg.maxIdle())
	}
}

// newIDLocked gives p a new ID, and cleans up the previous one, if any.
func (l *Lock) newIDLocked(p *pendingAcquire) {
	if p.remote.state != cleanup.Clean {
		l.releaser().releaseAsync(p.remote.detached())
	} else if p.remote.registration != nil {
		p.remote.registration.Unregister()
	}
	p.remote, p.retains = remoteID{cleanedUp: p.remote.cleanedUp}, false
	label := l.cfg.label
	p.limit = l.limit
	if l.limit > 0 {
		label = protocol.PermitLabel(label, l.limit)
	}
	p.remote.id, p.channel = l.cfg.subscriber.NewID(label)
	p.backoff = pollBackoff
	if l.cfg.RetryInterval > 0 {
		p.backoff = backoff.New(l.cfg.RetryInterval, l.cfg.RetryInterval)
	}
}

// abandonStale abandons a request that has had no reply for replyTimeout. If a
// waiter is sending it inline, that waiter queues again when the request returns.
func (l *Lock) abandonStale(do []action) []action {
	p := l.state.pending
	if p == nil || !p.inFlight || p.sentReal.IsZero() || // its goroutine has yet to start
		time.Since(p.sentReal) < l.cfg.replyTimeout() {
		return do
	}
	if p.inline != nil {
		do = l.state.onGiveUp(p.inline, do)
	}
	return l.state.onAbandoned(p, do)
}

// updateUnwantedLocked tells the pending request whether any waiter is left.
func (l *Lock) updateUnwantedLocked() {
	if p := l.state.pending; p != nil {
		p.status.Unwanted.Store(l.state.waiters.len == 0)
	}
}

// cancelUnneeded cancels the request in flight if no waiter is left. Otherwise
// an unresponsive Redis would pin a goroutine for every key ever requested.
func (l *Lock) cancelUnneeded() {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.state.pending
	if p != nil && p.inFlight && l.state.waiters.len == 0 && p.cancel != nil {
		p.cancel()
	}
}

// cleanupChanLocked returns a channel that is closed when the process has left
// the Redis queue, or nil if other waiters remain or Redis is failing. do is the
// actions that a waiter's giving up has produced.
func (l *Lock) cleanupChanLocked(do []action) <-chan struct{} {
	p := l.state.pending
	for _, a := range do {
		if a.kind == doWithdraw {
			p = a.pending
		}
	}
	failing := l.last.err != nil && !errors.Is(l.last.err, errCutShort)
	if p == nil || l.state.waiters.len > 0 || failing {
		return nil
	}
	return p.remote.cleanedUpLocked()
}
