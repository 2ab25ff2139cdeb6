package lock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// News is what this process has last heard of a lock in Redis. An error belongs to
// the calls that waited for that request. Who has the lock is a fact with a time,
// and is told to calls that it concerns. The mu of the Lock guards it.
type news struct {
	problem  error     // of the last request; nil: Redis answered it with yes or no
	strange  time.Time // when Redis began to answer in ways not known; zero: it does not
	refusal  refusal   // the last
	refusals uint64    // how many there were
	answers  uint64    // how many requests have had an outcome
	crowded  bool      // when this process last asked, others had the lock or waited for it
	asked    time.Time // since when, in real time, a request has not been answered; zero: all are

	stuck stuck
}

// A refusal says who had the lock when Redis was asked for it, or when a goroutine of
// this process unlocked.
type refusal struct {
	holder    string        // the ID of one holder; empty: it is not known
	remaining time.Duration // of its lease; negative: that never ends
	at        time.Time     // when the refusal came

	// Of a request for a permit: how many were held, and its limit. 0: not known.
	permits, limit int
}

const (
	// strangeFor is how long an answer that this library does not know is
	// waited out.
	strangeFor = 3 * time.Second

	// logEvery is the time between two lines of the log about trouble with a lock,
	// or with locks that were made together.
	logEvery = 10 * time.Second
)

var (
	errNotYet   = errors.New("no reply from Redis yet")
	errNotAsked = send.NotSent(errNotYet) // the request was given up before it was sent
)

// notYet returns errNotYet, and why the server cannot be reached if that is
// known.
func notYet(s server) error {
	if why := s.Unreachable(); why != nil {
		return fmt.Errorf("%w: %w", errNotYet, why)
	}
	return errNotYet
}

// note takes in the outcome of a request. It reports whether no waiting can
// help.
func (n *news) note(now time.Time, err error) (barred bool) {
	kind := protocol.KindOf(err)
	if kind != protocol.KindUnrecognized {
		n.strange = time.Time{}
	} else if n.strange.IsZero() {
		n.strange = now
	}
	n.problem, n.asked = err, time.Time{}
	n.answers++
	stranger := kind == protocol.KindUnrecognized && now.Sub(n.strange) >= strangeFor
	return kind == protocol.KindPermanent || errors.Is(err, ErrNotDurable) || stranger
}

// refuse takes in that a goroutine waits behind a holder.
func (n *news) refuse(r refusal) {
	if n.stuck.behind == "" { // the timer was armed before the first answer
		n.stuck.behind = r.holder
	}
	n.refusal = r
	n.refusals++
}

// tellLocked tells w why it has no lock now, by what concerns w: who has the lock, or
// the last request, for whose answer it waited.
func (l *Lock) tellLocked(w *waiter) (known bool) {
	w.problem, w.refusal = nil, refusal{}
	if l.grant.excludes(w.mode) {
		w.refusal = l.lastKnownLocked()
		return true
	}
	w.problem = l.problem
	queues := l.claim != nil && l.claim.place > 0 // Redis would tell if the holder changed
	if queues || l.refusals >= w.came {
		w.refusal = l.refusal
		return true
	}
	return w.problem != nil
}

// failLocked tells w why its call fails.
func (l *Lock) failLocked(w *waiter) {
	l.tellLocked(w)
	if !w.try { // no waiting helps, so the holder does not matter
		w.problem = l.problem
	}
	w.barred = !w.try || protocol.IsPermanent(w.problem)
}

// tellLastLocked is tellLocked for a goroutine that gives up, while an answer may be
// under way.
func (l *Lock) tellLastLocked(w *waiter) {
	known := l.tellLocked(w)
	silent := !l.asked.IsZero() && time.Since(l.asked) >= silentFor
	if w.problem == nil && (!known || silent && !l.grant.excludes(w.mode)) {
		w.problem = errNotYet
	}
	w.problem = send.WithoutRepanic(w.problem)
}

// lastKnownLocked returns who has the lock, as far as this process knows.
func (l *Lock) lastKnownLocked() refusal {
	g := l.grant
	if g == nil || g.holders == 0 {
		return l.refusal
	}
	now := l.Clock.Now()
	return refusal{holder: g.id, remaining: max(0, g.lease.Deadline().Sub(now)), at: now}
}

// waited reports whether a goroutine waits.
func (l *Lock) waited() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.line) > 0
}

// cannotAsk logs that Redis is in trouble, for which a goroutine waits.
func (l *Lock) cannotAsk(err error) {
	l.warn("warlock: lock request failed; retrying", err)
}

// failure returns the error of a call that has no lock.
func (l *Lock) failure(w *waiter) error {
	if w.problem != nil && errors.Is(w.problem, errNotYet) {
		w.problem = notYet(l.server)
	}
	if !w.barred && w.ctx.Err() != nil {
		return l.ended(w)
	}
	return l.server.WrapError(names[w.mode].locks, w.problem)
}

// exhausted returns the error of a call whose tries are used up.
func (l *Lock) exhausted(w *waiter) error {
	doing := names[w.mode].locks
	if w.problem != nil {
		return l.server.WrapError(doing,
			fmt.Errorf("%w (%d attempts): %w", protocol.ErrUnavailable, l.Attempts, w.problem))
	}
	err := l.server.WrapError(doing, fmt.Errorf("%w in %d attempts", ErrNotAcquired, l.Attempts))
	return l.busy(err, w.refusal)
}

// ended returns the error of a call whose context has ended.
func (l *Lock) ended(w *waiter) error {
	doing := names[w.mode].locks
	limit, limited := context.Cause(w.ctx).(waitLimit)
	within := time.Duration(limit)
	switch {
	case w.problem != nil && limited:
		return l.server.WrapError(doing,
			fmt.Errorf("%w (tried for %v): %w", protocol.ErrUnavailable, within, w.problem))
	case w.problem != nil:
		return l.server.WrapContextError(w.ctx, doing, w.problem)
	case limited:
		err := fmt.Errorf("%w within %v", ErrNotAcquired, within)
		return l.busy(l.server.WrapError(doing, err), w.refusal)
	}
	return l.busy(l.server.WrapContextError(w.ctx, doing, nil), w.refusal)
}

// A BusyErrorFunc returns the error that says who had a lock when it was last asked for:
// the ID of one holder, its owner, and for how much longer its lease lasts,
// which is negative if it never ends.
type BusyErrorFunc func(key, holder, owner string, remaining time.Duration) error

// busy returns err, and who had the lock if that is known.
func (s site) busy(err error, r refusal) error {
	if s.BusyError == nil || r.holder == "" {
		return err
	}
	remaining := r.remaining
	if remaining > 0 {
		remaining = max(0, remaining-s.Clock.Since(r.at))
	}
	busy := s.BusyError(s.server.Key(), r.holder, protocol.OwnerOf(r.holder), remaining)
	return fmt.Errorf("%w: %s%w", err, r.occupancy(), busy)
}

// occupancy says how full a semaphore was, as the start of a sentence, or returns "".
func (r refusal) occupancy() string {
	switch {
	case r.permits == 0:
		return ""
	case r.permits < r.limit:
		return fmt.Sprintf("%d of %d permits are held, and others are queued; ", r.permits, r.limit)
	case r.permits > r.limit:
		return fmt.Sprintf("%d permits are held, and the limit is %d; ", r.permits, r.limit)
	}
	return fmt.Sprintf("%d of %d permits are held; ", r.permits, r.limit)
}

// A waitLimit is why a wait ended that lasted for MaxWait.
type waitLimit time.Duration

func (w waitLimit) Error() string {
	return fmt.Sprintf("wait timed out after %v", time.Duration(w))
}

// WithMaxWait returns a context that ends with ctx, and after MaxWait by the
// lock's clock. The caller calls stop when its wait has ended.
func (o *Options) WithMaxWait(ctx context.Context) (limited context.Context, stop func()) {
	if o.MaxWait == 0 {
		return ctx, func() {}
	}
	limited, cancel := context.WithCancelCause(ctx)
	var stopped chan struct{}
	if o.Track != nil { // a fake clock does not move on before the call has given up
		stopped = make(chan struct{})
	}
	timer := o.Clock.AfterFunc(o.MaxWait, func() {
		if cancel(waitLimit(o.MaxWait)); stopped != nil {
			<-stopped
		}
	})
	return limited, func() {
		timer.Stop()
		if cancel(nil); stopped != nil {
			close(stopped)
		}
	}
}

// logNotes logs what people are to read of the servers of a quorum.
func (s site) logNotes() {
	for _, n := range s.server.TakeVotingChanges() {
		if n.Err == nil {
			s.log().Info("warlock: quorum server is voting again", "server", n.Server)
			continue
		}
		s.log().Warn("warlock: quorum server is not voting; a majority still is",
			"server", n.Server, "error", n.Err)
	}
}

// reportMailbox logs, once for each client, why waiters are not told of grants.
func (s site) reportMailbox() {
	if err := s.box.TakeErr(); err != nil {
		s.log().Warn("warlock: pub/sub notifications are unavailable; waiters are polling",
			"error", err)
	}
}
