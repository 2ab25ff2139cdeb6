package quorum

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// Renew makes a lease live for at least its TTL on a majority of the servers, as that of
// [protocol.Lock] does on one. Servers that lack the lease are refilled as far as the rules in
// refill.go allow. A refill only lasts until the lease expires: only a majority of renewals
// extends it. If a majority has lacked the lease, the ID leaves all servers.
func (l *Lock) Renew(ctx context.Context, r protocol.Renewal) (waiting bool, err error) {
	sent := time.Now()
	l.quorum.Prepare(r.TTL)
	var check int64
	var grace time.Duration
	l.whileHeld(r.ID, func(x *ID) {
		x.ttl = max(x.ttl, r.TTL)
		x.checks.latest++
		check, grace = x.checks.latest, x.grace(r.TTL)
	})
	var othersWait atomic.Bool // a server said so
	answered := make(chan struct{}, len(l.quorum.servers))
	err = l.quorum.canvass(ctx, bound(r.TTL), func(ctx context.Context, s *server) error {
		defer func() { answered <- struct{}{} }()
		waiting, err := l.renewOn(ctx, s, r)
		if waiting {
			othersWait.Store(true)
		}
		l.whileHeld(r.ID, func(x *ID) { x.posts[s.number].recordLocked(check, err) })
		return err
	}).outcome("renewed it")
	if err == nil && grace > 0 {
		awaitAll(ctx, answered, grace-time.Since(sent))
	}
	l.whileHeld(r.ID, func(x *ID) {
		if x.lost() || errors.Is(err, protocol.ErrNotHeld) {
			err, x.want = protocol.ErrNotHeld, waits // it has no lock to hand off
			x.leaveLocked(ctx, new(release))
		} else if err == nil {
			x.confirmLocked(check)
			x.leaseLocked(r, sent)
		}
	})
	return othersWait.Load(), err
}

// grace returns for how long a renewal waits for all servers, although a majority has renewed.
// After a failed renewal that majority may depend on a refill, and the slowest server may be the
// one that shows that the lease was lost. The wait ends well before the lease does.
func (x *ID) grace(ttl time.Duration) time.Duration {
	if !slices.ContainsFunc(x.posts, (*post).foundLacking) {
		return 0
	}
	return min(bound(ttl), time.Until(x.expires)/4)
}

// awaitAll receives cap(answered) values, unless ctx ends or the timeout passes first.
func awaitAll(ctx context.Context, answered <-chan struct{}, timeout time.Duration) {
	late := time.After(timeout)
	for range cap(answered) {
		select {
		case <-answered:
		case <-late:
			return
		case <-ctx.Done():
			return
		}
	}
}

// whileHeld calls f with the Quorum's mu held, if id holds the lock.
func (l *Lock) whileHeld(id string, f func(*ID)) {
	l.quorum.with(id, func(x *ID) {
		if x.want == holds {
			f(x)
		}
	})
}

// RenewAsync is Renew for a caller that does not wait: it calls done with the answer.
func (l *Lock) RenewAsync(
	ctx context.Context, r protocol.Renewal, done func(waiting bool, err error),
) {
	go func() { done(l.Renew(ctx, r)) }()
}

// renewOn renews the lease on s.
func (l *Lock) renewOn(
	ctx context.Context, s *server, r protocol.Renewal,
) (waiting bool, err error) {
	if err := l.quorum.expect(ctx, s, r.TTL); err != nil {
		return false, err
	}
	err = s.do(ctx, bound(r.TTL), func(ctx context.Context) error {
		answered := make(chan error, 1)
		l.at[s.number].RenewAsync(ctx, r, func(w bool, err error) { // along with other leases
			waiting = w
			answered <- err
		})
		return <-answered
	})
	if errors.Is(err, protocol.ErrNotHeld) {
		s.forgets() // perhaps it has: who tells it of the lease asks
	}
	return waiting, err
}

// ReportInUse answers, on all servers, the requests that asked whether id has the lock in use.
func (l *Lock) ReportInUse(ctx context.Context, id string, ttl time.Duration) error {
	return l.quorum.canvass(ctx, bound(ttl), func(ctx context.Context, s *server) error {
		return s.do(ctx, bound(ttl), func(ctx context.Context) error {
			return l.at[s.number].ReportInUse(ctx, id, ttl)
		})
	}).outcome("recorded it")
}

// Blocks reports whether id blocks a live waiter on any server of the first majority that answers.
func (l *Lock) Blocks(ctx context.Context, id string) (bool, error) {
	var blocks atomic.Bool
	err := l.quorum.canvass(ctx, mostBound, func(ctx context.Context, s *server) error {
		return s.do(ctx, mostBound, func(ctx context.Context) error {
			yes, err := l.at[s.number].Blocks(ctx, id)
			if yes {
				blocks.Store(true)
			}
			return err
		})
	}).outcome("answered")
	if blocks.Load() {
		return true, nil
	}
	return false, err
}

// canvass has one make a request to each server, and returns the answers once the outcome is
// known. The other requests go on. Such a request creates no lock, so it need not wait for a post:
// a renewal that hangs must not hold up the next.
func (q *Quorum) canvass(
	ctx context.Context, within time.Duration, one func(context.Context, *server) error,
) *tally {
	answers := make(chan answer, len(q.servers))
	for _, s := range q.servers {
		send.Go(func() error { return one(context.WithoutCancel(ctx), s) },
			func(err error) { answers <- answer{server: s, err: err} })
	}
	t, late := newTally(q), time.After(within)
	for !t.settled() {
		select {
		case a := <-answers:
			t.confirm(a.server, a.err)
		case <-late:
			t.missing(errBound)
		case <-ctx.Done():
			t.missing(ctx.Err())
		}
	}
	return t
}
