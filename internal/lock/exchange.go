package lock

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// An exchange sends a request for a lock, and repeats it until the outcome is one that a caller may
// be given. The repetitions are bounded: 1 with a new ID, 7 to a retaining process (the delays that
// fit into maxRecallTimeout), and those of the OrphanCheck.
//
// An exchange is inline if the first waiter runs it, which saves a goroutine. If that waiter gives
// up, another goroutine goes on waiting for the same reply.
type exchange struct {
	lock    *Lock
	pending *pendingAcquire
	request protocol.Request
	start   time.Time
	orphans cleanup.OrphanCheck
	delays  backoff.Backoff
}

// An outcome is how a request has ended: granted, refused, or failed.
type outcome struct {
	reply     protocol.AcquireReply
	err       error // why it has failed
	orphanErr error // what to report instead of a refusal that an orphan of the client has caused
}

// newExchangeLocked returns the exchange for the next request of p.
func (l *Lock) newExchangeLocked(p *pendingAcquire) exchange {
	x := exchange{lock: l, pending: p, delays: backoff.New(minRecallPoll, maxRecallTimeout)}
	x.request = l.nextRequestLocked(p)
	x.start = p.sentReal
	x.orphans = l.releaser().NewOrphanCheck(x.start, l.cfg.replyTimeout())
	x.orphans.BeforeRequest(&x.request)
	if x.request.Round > 0 {
		l.cfg.group.outage.begin(reporter{cfg: l.cfg, opts: l.asker.Load(), key: l.cfg.prefix})
	}
	return x
}

// finish ends x, which has run under ctx.
func (x *exchange) finish(ctx context.Context, o outcome) {
	if x.request.Round > 0 {
		x.lock.cfg.group.outage.end()
	}
	x.lock.onReply(ctx, x.pending, o)
}

// run performs x, and passes the outcome to onReply.
func (x *exchange) run(ctx context.Context) {
	defer x.lock.track()()
	if o := x.send(ctx); errors.Is(o.err, send.ErrPending) {
		x.detach(ctx)
	} else {
		x.finish(ctx, o)
	}
}

// detach goes on with x on a new goroutine, with the values of ctx.
func (x exchange) detach(ctx context.Context) {
	l := x.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	l.endInlineLocked(x.pending)
	ctx, cancel := l.backgroundContextLocked(ctx, x.pending)
	untrack := l.track()
	go func() {
		defer untrack()
		defer cancel()
		x.run(ctx)
	}()
}

// runOnQuorum is run for a quorum, and a waiter that may give up. A quorum stops counting votes as
// soon as its context ends. Other waiters would then need another ballot, and the call would return
// before its votes are gone. So another goroutine sends the request from the start.
func (x exchange) runOnQuorum(ctx context.Context) {
	l := x.lock
	var background context.Context
	var cancel context.CancelFunc
	l.locked(func() { background, cancel = l.backgroundContextLocked(ctx, x.pending) })
	untrack := l.track()
	finish := func(o outcome) {
		defer untrack()
		defer cancel()
		x.finish(background, o)
	}
	result := make(chan outcome, 1)
	go func() { result <- x.send(background) }()
	select {
	case o := <-result:
		finish(o)
	case <-ctx.Done():
		l.locked(func() { l.endInlineLocked(x.pending) })
		go func() { finish(<-result) }()
	}
}

// backgroundContextLocked returns the context for an exchange of p that is not inline.
func (l *Lock) backgroundContextLocked(
	ctx context.Context, p *pendingAcquire,
) (context.Context, context.CancelFunc) {
	deadline := p.sentReal.Add(l.cfg.replyTimeout())
	ctx, p.cancel = context.WithDeadline(context.WithoutCancel(ctx), deadline)
	p.call.Detach = false
	return ctx, p.cancel
}

// endInlineLocked records that no waiter is sending p's request any more. If
// that waiter is still queued, it sleeps from now on.
func (l *Lock) endInlineLocked(p *pendingAcquire) {
	if p.inline != nil && p.inline.listed {
		l.prepareSleepLocked(p.inline)
	}
	p.inline = nil
}

// send returns the outcome of x. If that is send.ErrPending, it must be called again.
func (x *exchange) send(ctx context.Context) outcome {
	l, p := x.lock, x.pending
	for ; ; x.repeat() {
		reply, err := l.backend.Acquire(ctx, x.request)
		if err == nil && x.request.Channel != "" {
			l.subscriber().PublishChecked(reply.CannotPublish)
		}
		l.recordCopies(p, reply)
		switch delay := x.delays.Next(); {
		case err != nil:
			return outcome{reply: reply, err: requestError(ctx, err, x.start)}
		case reply.Granted:
			return outcome{reply: reply}
		case reply.CannotPublish != nil: // the script did nothing, and wants an ID that says so
			l.reporter().subscriberError()
			l.locked(func() { l.newIDLocked(p) })
		case reply.Recalled && time.Since(x.start)+delay <= l.cfg.recallTimeout():
			l.locked(func() { l.recordInterimLocked(p, reply) })
			backoff.Sleep(ctx, delay) // the holder may only be retaining the lock
		default:
			again, orphanErr := x.orphans.AfterRefusal(ctx, reply)
			if !again {
				return outcome{reply: reply, orphanErr: orphanErr}
			}
			l.locked(func() {
				p.remote.State.Merge(cleanup.StateAfter(reply, nil))
				p.position = reply.Position
			})
		}
	}
}

// repeat builds a request that x sends without the state machine. It counts as a
// new one, so it can refuse the tries that have arrived meanwhile.
func (x *exchange) repeat() {
	l := x.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.countRequest(x.pending)
	x.request = l.nextRequestLocked(x.pending)
	x.orphans.BeforeRequest(&x.request)
}

// recordCopies notes that another copy of p's request may have run, or may still run. onReply
// would miss that, because it gets only the last reply of an exchange.
func (l *Lock) recordCopies(p *pendingAcquire, reply protocol.AcquireReply) {
	if reply.MayRunLate {
		l.locked(func() { p.remote.State.Merge(cleanup.Unknown) })
	}
}

// requestError returns the error to record for a request that has failed with err.
func requestError(ctx context.Context, err error, sent time.Time) error {
	if send.IsServerError(err) || errors.Is(err, send.ErrPending) {
		return err
	}
	noReply := errNoReply
	switch ctx.Err() {
	case nil:
		if !errors.Is(err, protocol.ErrUnwanted) {
			return err
		}
		noReply = errCutShort
	case context.Canceled:
		noReply = noReplySince(sent)
		if send.IsNotSent(err) {
			noReply = errCutShort
		}
	}
	if send.IsNotSent(err) {
		return send.NotSent(noReply)
	}
	return noReply
}
