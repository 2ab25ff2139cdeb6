package lock

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// An ID that was given up is released in the background, and until then it may
// hold the lock for nobody. No call may report such a lock as busy. A request that
// an orphan has caused to be refused briefly waits for its release, and is repeated.
// If the orphan stays, the error says why.

var errNotReleased = errors.New("no reply from Redis to a release")

// An orphanError is reported in place of a refusal that an orphan has caused.
type orphanError struct{ cause error }

func (e orphanError) Unwrap() error { return e.cause }
func (e orphanError) Error() string {
	return e.cause.Error() + " (an earlier request from this process has not been released yet)"
}

// orphan records that id is given up. cause is the error of its release, or nil if
// that has not been tried yet.
func (l *Lock) orphan(id string, cause error) {
	o := cleanup.Orphan{ID: id, Cause: send.WithoutRepanic(cause), Holds: cause != nil}
	l.debts.Orphans.Add(l.server.Key(), o)
}

// orphanWaiter records that id has stopped waiting. problem is the error of its last
// request, or nil.
func (l *Lock) orphanWaiter(id string, problem error) {
	o := cleanup.Orphan{ID: id}
	if errors.Is(problem, ErrNotDurable) {
		o.Cause, o.Holds = problem, true
		if e, ok := errors.AsType[orphanError](problem); ok { // the grant was another ID's
			o.Cause, o.Holds = e.cause, false
		}
	}
	l.debts.Orphans.Add(l.server.Key(), o)
}

// onReleased handles the final outcome of a release of id. If Redis has rejected
// the release, the ID may keep the lock until its lease expires.
func (l *Lock) onReleased(id string, err error) {
	orphans, key := &l.debts.Orphans, l.server.Key()
	orphans.Remove(key, id)
	if protocol.IsPermanent(err) && !send.IsPanic(err) && !errors.Is(err, redis.ErrClosed) {
		l.orphan(id, err)
		time.AfterFunc(l.ttl, func() { orphans.Remove(key, id) })
	}
}

// askPastOrphans returns the answer to r, and repeats r while orphans that are being
// released cause refusals. own is the error to report in place of a refusal, or nil
// if the lock is really busy.
func (l *Lock) askPastOrphans(
	ctx context.Context, c *claim, r protocol.Request,
) (answer protocol.Grant, own, err error) {
	orphans, key := &l.debts.Orphans, l.server.Key()
	for deadline := time.Now().Add(min(patience, l.answerTime()/4)); ; r = l.prepare(c) {
		before := orphans.Get(key) // one of these may be released before the answer arrives
		if answer, err = l.insist(ctx, c, r); err != nil || answer.Granted {
			return answer, nil, err
		}
		o := culprit(slices.Concat(before, orphans.Get(key)), r.Mode, answer.Holder)
		switch {
		case o == nil && answer.HolderNotDurable: // it becomes an orphan when its WAIT ends
			return answer, orphanError{ErrNotDurable}, nil
		case o == nil:
			return answer, nil, nil
		}
		failed := o.Cause != nil && !errors.Is(o.Cause, ErrNotDurable) // its release has
		if failed || !o.Await(ctx, deadline) {
			if o.Cause == nil && answer.HolderNotDurable { // the WAIT has used up the time
				return answer, orphanError{ErrNotDurable}, nil
			}
			return answer, orphanError{cmp.Or(o.Cause, errNotReleased)}, nil
		}
		l.locked(func() {
			c.trace.Merge(cleanup.StateAfter(answer, nil))
			c.place = answer.Position
		})
	}
}

// culprit returns the orphan that has caused a refusal, or nil.
func culprit(orphans []cleanup.Orphan, mode Mode, holder string) *cleanup.Orphan {
	for i, o := range orphans {
		// A refusal names only one holder of a semaphore, so any orphan with a permit may
		// be in the way. One that stays for a whole ttl is not blamed on a guess.
		if o.ID == holder || mode == Permit && o.Holds && !protocol.IsPermanent(o.Cause) {
			return &orphans[i]
		}
	}
	return nil
}
