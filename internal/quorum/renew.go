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

// Renew is like [protocol.Lock.Renew] on a majority of the servers. Servers that lack
// the lease are repaired as far as repair.go allows. A repair never extends the lease;
// only a majority of renewals does. If the lease is lost, what is left of it keeps others
// out until the caller has told the holder and calls End.
func (l *Lock) Renew(ctx context.Context, r protocol.Renewal) (waiting bool, err error) {
	sent := time.Now()
	l.quorum.Prepare(r.TTL)
	var number int
	var grace time.Duration
	l.whileHeld(r.ID, func(x *ID) {
		x.ttl = max(x.ttl, r.TTL)
		number = x.beginRenewalLocked()
		grace = x.gracePeriod(r.TTL)
	})
	var othersWait atomic.Bool // some server reported a waiter
	replied := make(chan struct{}, len(l.quorum.servers))
	timeout := slowServerTimeout(r.TTL)
	err = l.quorum.broadcast(ctx, timeout, func(ctx context.Context, s *server) error {
		defer func() { replied <- struct{}{} }()
		waiting, err := l.renewOn(ctx, s, r)
		if waiting {
			othersWait.Store(true)
		}
		l.whileHeld(r.ID, func(x *ID) { x.peers[s.index].onRenewalLocked(number, err) })
		return err
	}).outcome("renewed it")
	if err == nil && grace > 0 {
		awaitAll(ctx, replied, grace-time.Since(sent))
	}
	l.whileHeld(r.ID, func(x *ID) {
		if x.lost() || errors.Is(err, protocol.ErrNotHeld) {
			x.setGoalLocked(goalLost)
			err = protocol.ErrNotHeld
		} else if err == nil {
			x.renewal.confirmed = x.renewal.confirmed || number == x.renewal.number
			x.setLeaseLocked(r, sent)
		}
	})
	return othersWait.Load(), err
}

// gracePeriod returns how long a renewal waits for all servers although a
// majority has renewed. After a "not held" reply that majority may depend on a
// repair, and the slowest server may be the one that shows that the lease was
// lost. The wait is at most slowServerTimeout and a quarter of the lease's time left.
func (x *ID) gracePeriod(ttl time.Duration) time.Duration {
	if !slices.ContainsFunc(x.peers, func(p *peer) bool { return p.notHeld }) {
		return 0
	}
	return min(slowServerTimeout(ttl), time.Until(x.expires)/4)
}

// awaitAll receives cap(replied) values, unless ctx ends or the timeout passes first.
func awaitAll(ctx context.Context, replied <-chan struct{}, timeout time.Duration) {
	expired := time.After(timeout)
	for range cap(replied) {
		select {
		case <-replied:
		case <-expired:
			return
		case <-ctx.Done():
			return
		}
	}
}

// whileHeld calls f with Quorum.mu held, if id holds the lock.
func (l *Lock) whileHeld(id string, f func(*ID)) {
	l.quorum.withID(id, func(x *ID) {
		if x.goal == goalHold {
			f(x)
		}
	})
}

// RenewAsync calls Renew in the background and passes the result to done.
func (l *Lock) RenewAsync(
	ctx context.Context, r protocol.Renewal, done func(waiting bool, err error),
) {
	go func() { done(l.Renew(ctx, r)) }()
}

func (l *Lock) renewOn(
	ctx context.Context, s *server, r protocol.Renewal,
) (waiting bool, err error) {
	if err := l.quorum.ensureEpoch(ctx, s, r.TTL); err != nil {
		return false, err
	}
	err = s.do(ctx, slowServerTimeout(r.TTL), func(ctx context.Context) error {
		replied := make(chan error, 1)
		l.voters[s.index].RenewAsync(ctx, r, func(w bool, err error) { // batched
			waiting = w
			replied <- err
		})
		return <-replied
	})
	if errors.Is(err, protocol.ErrNotHeld) {
		s.invalidateEpoch() // it may have lost data; the repair rereads the epoch
	}
	return waiting, err
}

// ReportInUse is like [protocol.Lock.ReportInUse] on all servers.
func (l *Lock) ReportInUse(ctx context.Context, id string, ttl time.Duration) error {
	return l.quorum.broadcast(ctx, slowServerTimeout(ttl), func(ctx context.Context, s *server) error {
		return s.do(ctx, slowServerTimeout(ttl), func(ctx context.Context) error {
			return l.voters[s.index].ReportInUse(ctx, id, ttl)
		})
	}).outcome("recorded it")
}

// Blocks reports whether id blocks a live waiter on any of the first majority to reply.
func (l *Lock) Blocks(ctx context.Context, id string) (bool, error) {
	var blocks atomic.Bool
	err := l.quorum.broadcast(ctx, maxReplyTimeout, func(ctx context.Context, s *server) error {
		return s.do(ctx, maxReplyTimeout, func(ctx context.Context) error {
			yes, err := l.voters[s.index].Blocks(ctx, id)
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

// broadcast runs request on each server and returns once the outcome is known;
// the remaining requests continue. It bypasses the peers, because these
// requests create no lock, and a renewal that hangs must not delay the next.
func (q *Quorum) broadcast(
	ctx context.Context, timeout time.Duration, request func(context.Context, *server) error,
) *tally {
	replies := make(chan reply, len(q.servers))
	for _, s := range q.servers {
		send.Go(func() error { return request(context.WithoutCancel(ctx), s) },
			func(err error) { replies <- reply{server: s, err: err} })
	}
	t, expired := newTally(q), time.After(timeout)
	for !t.settled() {
		select {
		case r := <-replies:
			t.confirm(r.server, r.err)
		case <-expired:
			t.failPending(errReplyTimeout)
		case <-ctx.Done():
			t.failPending(ctx.Err())
		}
	}
	return t
}
