package lock

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// look has Redis asked whether others want the lock that goroutines read under
// g. That renews the lease, so the readers that come have a whole ttl. They wait for
// the answer together, but not for long: the connection may have died.
func (l *Lock) look(ctx context.Context, g *grant) {
	l.listenFor(g)
	ctx, cancel := context.WithTimeout(ctx, min(l.answerTime(), silentFor))
	defer cancel()
	var waiting atomic.Bool
	_, err := send.Wait(ctx, func() error {
		others, err := l.renewFor(ctx, g)
		waiting.Store(others)
		return err
	})
	if ctx.Err() != nil && err != nil {
		err = errNotYet
	}
	l.seen(g, waiting.Load(), err)
}

// listenFor subscribes to the messages for g, unless its last reader has unlocked.
func (l *Lock) listenFor(g *grant) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.grant != g {
		return
	}
	if g.member == nil {
		g.member = l.box.Register(g.id, l)
	}
	g.member.Resume(l.server)
	g.listening = l.box.Active()
}

// seen takes in what came of a look. That the lease of g has ended is an answer, and
// no trouble with Redis.
func (l *Lock) seen(g *grant, waiting bool, err error) {
	l.happens(func(do []order) []order {
		if errors.Is(err, ErrLeaseLost) || errors.Is(err, ErrNotHeld) {
			do, err = l.lose(g, do), nil
		}
		if l.note(l.Clock.Now(), err) {
			return l.blinded(do)
		}
		if err == nil && !waiting {
			g.quietAt = l.Clock.Now()
		}
		g.watch.hinted = g.watch.hinted || waiting
		do = l.saw(g, err == nil, waiting, do)
		if l.looked {
			l.Clock.AfterFunc(g.looks.NextJittered(), func() { l.happens(l.lookAgain) })
		}
		l.wakeWaitersLocked()
		return do
	})
}

// renewFor renews the lease of g for a reader that comes. If renewals are
// limited, it does so only if nobody else waits: readers that wait must not keep
// the lease of a stuck one alive.
func (l *Lock) renewFor(ctx context.Context, g *grant) (waiting bool, err error) {
	if l.RenewFor() >= 0 {
		waiting, err = g.lease.Extend(ctx, g.lease.Deadline().Sub(l.Clock.Now()))
		if waiting || err != nil {
			return waiting, err
		}
	}
	return g.lease.Extend(ctx, l.ttl)
}

// A renewer is a grant as its lease renews it.
type renewer grant

func (r *renewer) Renew(ctx context.Context, ttl time.Duration) (waiting bool, err error) {
	waiting, err = r.lock.server.Renew(ctx, r.renewal(ttl))
	r.lock.renewed((*grant)(r), waiting)
	return waiting, err
}

// renewal returns the request that lets the lease live for ttl.
func (r *renewer) renewal(ttl time.Duration) protocol.Renewal {
	r.lock.mu.Lock()
	defer r.lock.mu.Unlock()
	return protocol.Renewal{
		ID: r.id, Mode: r.mode, Token: r.last, TTL: ttl, ReportWaiters: r.watch.enabled,
	}
}

func (r *renewer) RenewAsync(ctx context.Context, ttl time.Duration, done func(error)) {
	g := (*grant)(r)
	if g.lapse() {
		return
	}
	l := r.lock
	handled := l.track()
	l.server.RenewAsync(ctx, r.renewal(ttl), func(waiting bool, err error) {
		defer handled()
		l.renewed(g, waiting)
		done(err)
	})
}

func (r *renewer) OnRenewal(left time.Duration, err error) {
	l := r.lock
	l.logNotes()
	if !l.observed() {
		return
	}
	e := Event{Kind: Renewed, Mode: r.mode, Slack: left, TTL: l.ttl}
	if err != nil {
		e = Event{Kind: RenewalFailed, Mode: r.mode, Err: err}
	}
	l.announce(e)
}

func (r *renewer) Log(message string, err error) (write func()) {
	return r.lock.logLine(message, err)
}

func (r *renewer) OnLost(err error) (concerns bool) {
	g, l := (*grant)(r), r.lock
	var left leaving
	l.happens(func(do []order) []order {
		if concerns = g.holders > 0 && !l.expired(err); concerns {
			g.overdue = time.AfterFunc(l.ttl, g.disown)
		}
		left = leaving{hold: g.hold, mode: g.mode}
		if len(g.began) > 0 {
			left.began = g.began[0]
		}
		return l.lose(g, do)
	})
	if concerns && l.observed() {
		l.loses(left, err)
	}
	return concerns
}

// disown has the client forget the ID of a lease that was lost a ttl ago. Its holder
// may never unlock: a program may let a lock expire, and drop its Mutex.
func (g *grant) disown() {
	var i identity
	g.lock.locked(func() { i = identity{id: g.id, member: g.member} })
	g.lock.end(i)
}

// renewed notes whether a renewal found that others wait.
func (l *Lock) renewed(g *grant, waiting bool) {
	if waiting {
		l.happens(func(do []order) []order {
			g.watch.hinted = true
			return l.wantLocked(g, do)
		})
	}
}
