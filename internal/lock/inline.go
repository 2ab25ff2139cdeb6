package lock

import (
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A request is inline if the goroutine that waits for it also sends it.

// inlineTimeout bounds an inline request. On a single server, its caller cannot
// notice cancellation meanwhile. It is real time.
const inlineTimeout = 500 * time.Millisecond

// mayInline reports whether the caller may send the request itself instead of
// starting a goroutine. Behind a network, that makes an uncontended lock about
// 5% faster, and 256 busy keys 30% faster.
func (l *Lock) mayInline(ctx context.Context, w *waiter) bool {
	if !w.mayGiveUp() {
		return true
	}
	if l.cfg.Replicas > 0 { // WAIT may take longer than inlineTimeout
		return false
	}
	return !w.endsWithin(ctx, inlineTimeout) && l.backend.HonorsDeadline()
}

// mayGiveUp reports whether w can end without a reply. A try always has a timeout.
func (w *waiter) mayGiveUp() bool { return w.try || w.ctx.Done() != nil }

// endsWithin reports whether w, which waits under ctx, gives up within d.
func (w *waiter) endsWithin(ctx context.Context, d time.Duration) bool {
	deadline, ok := ctx.Deadline()
	maxWait := w.opts.MaxWait
	return ok && time.Until(deadline) < d || maxWait > 0 && maxWait < d
}

// requestInline sends r on this goroutine. Even a call that never ends gets a timeout if a single
// server honors it, because the Sender then needs no goroutine to watch the request.
func (l *Lock) requestInline(w *waiter, p *pendingAcquire, r protocol.Request) {
	ctx := w.ctx
	var limit time.Duration
	if w.mayGiveUp() {
		limit = inlineTimeout
	} else if l.cfg.Replicas == 0 && !l.cfg.group.onQuorum() && l.backend.HonorsDeadline() {
		limit = unresponsiveAfter
	}
	if limit > 0 {
		timeout := send.WithTimeout(ctx, limit)
		defer timeout.Stop()
		ctx = timeout
	}
	l.request(ctx, p, r)
}

// requestOnQuorum is requestInline for a quorum and a call that may be canceled. A quorum stops
// counting votes as soon as its context is canceled. Other waiters would then need another ballot,
// and the call would return before its votes are gone. So another goroutine sends the request,
// and a cancellation only leaves it in the background.
func (l *Lock) requestOnQuorum(ctx context.Context, p *pendingAcquire, r protocol.Request) {
	detached, cancel := context.WithTimeout(context.WithoutCancel(ctx), inlineTimeout)
	untrack := l.track()
	finish := func(o outcome) {
		defer untrack()
		defer cancel()
		l.onOutcome(detached, p, o)
	}
	result := make(chan outcome, 1)
	go func() {
		send.GrowStack()
		l.sendRequest(detached, p, r, func(o outcome) { result <- o })
	}()
	select {
	case o := <-result:
		finish(o)
	case <-ctx.Done():
		l.locked(func() {
			p.cancel = cancel
			l.endInlineLocked(p)
		})
		go func() { finish(<-result) }()
	}
}

// endInlineLocked records that no waiter is sending p's request any more. If
// that waiter is still queued, it sleeps from now on.
func (l *Lock) endInlineLocked(p *pendingAcquire) {
	if p.inline != nil && p.inline.listed {
		l.prepareSleepLocked(p.inline)
	}
	p.inline = nil
}

// moveToBackground repeats a failed inline request on a new goroutine if ctx has timed out,
// which says nothing about Redis. It reports whether it did.
func (l *Lock) moveToBackground(ctx context.Context, p *pendingAcquire) (moved bool) {
	deadline, ok := ctx.Deadline()
	if !ok || time.Now().Before(deadline) {
		return false
	}
	l.locked(func() {
		p.remote.State.Merge(cleanup.Unknown)
		l.endInlineLocked(p)
	})
	l.start(ctx, []action{{kind: doRequest, pending: p}})
	return true
}
