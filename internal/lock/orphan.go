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

// An orphan is an abandoned ID whose release has not succeeded yet. It may hold
// the lock in Redis, but no call may report that as a busy lock. A request that
// is refused because of an orphan waits briefly for its release, and is retried.
// If the orphan stays, the call's error says why.

// orphanTimeout bounds that wait, as does a quarter of the TTL.
const orphanTimeout = time.Second

var errNotReleased = errors.New("no reply from Redis to a release")

// An orphanError is reported instead of a refusal that an orphan has caused.
type orphanError struct{ cause error }

func (e orphanError) Unwrap() error { return e.cause }
func (e orphanError) Error() string {
	return e.cause.Error() + " (an earlier request from this process has not been released yet)"
}

func (r releaser) orphans() (all *cleanup.Orphans, key string) {
	return &r.lock.cfg.releases.Orphans, r.lock.backend.Key()
}

// addOrphan records id as an orphan. cause is the error of its release, or nil
// if that has not been tried yet.
func (r releaser) addOrphan(id string, cause error) {
	orphans, key := r.orphans()
	orphans.Add(key, cleanup.Orphan{ID: id, Cause: send.WithoutRepanic(cause), Holds: cause != nil})
}

// addOrphanWaiter records an ID that has stopped waiting. lastErr is the error
// of its last request, if any.
func (r releaser) addOrphanWaiter(id string, lastErr error) {
	o := cleanup.Orphan{ID: id}
	if errors.Is(lastErr, ErrNotDurable) {
		o.Cause, o.Holds = lastErr, true
		if e, ok := errors.AsType[orphanError](lastErr); ok { // that grant was another ID's
			o.Cause, o.Holds = e.cause, false
		}
	}
	orphans, key := r.orphans()
	orphans.Add(key, o)
}

// removeOrphan handles the final outcome of a release. If Redis has rejected it,
// the ID may keep the lock until it expires, so it stays an orphan for a TTL.
func (r releaser) removeOrphan(id string, err error) {
	orphans, key := r.orphans()
	orphans.Remove(key, id)
	if protocol.IsPermanent(err) && !send.IsPanic(err) && !errors.Is(err, redis.ErrClosed) {
		r.addOrphan(id, err)
		time.AfterFunc(r.lock.cfg.ttl, func() { orphans.Remove(key, id) })
	}
}

// markOrphanDenied records that Redis denies the release of id, which is still retried.
func (r releaser) markOrphanDenied(id string, err error) {
	orphans, key := r.orphans()
	for _, o := range orphans.Get(key) {
		if o.ID == id {
			o.Cause = protocol.AsTransient(err)
			orphans.Remove(key, id)
			orphans.Add(key, o)
		}
	}
}

// retryPastOrphans sends r, and retries while the refusals come from orphans that
// are being released. If an orphan stays, orphanErr is the error to report instead.
func (l *Lock) retryPastOrphans(
	ctx context.Context, p *pendingAcquire, r protocol.Request,
) (reply protocol.AcquireReply, orphanErr, err error) {
	orphans, key := l.releaser().orphans()
	deadline := time.Now().Add(min(orphanTimeout, l.cfg.replyTimeout()/4))
	for ; ; r = l.nextRequest(p) {
		before := orphans.Get(key) // one of these may be released before the reply arrives
		if reply, err = l.retryWhileRecalled(ctx, p, r); err != nil || reply.Granted {
			return reply, nil, err
		}
		o := blockingOrphan(slices.Concat(before, orphans.Get(key)), r.Mode, reply.Holder)
		switch {
		case o == nil && reply.HolderNotDurable: // it becomes an orphan when its WAIT ends
			return reply, orphanError{ErrNotDurable}, nil
		case o == nil:
			return reply, nil, nil
		}
		releaseFailed := o.Cause != nil && !errors.Is(o.Cause, ErrNotDurable)
		if releaseFailed || !o.Await(ctx, deadline) {
			if o.Cause == nil && reply.HolderNotDurable { // the WAIT has used up the time
				return reply, orphanError{ErrNotDurable}, nil
			}
			return reply, orphanError{cmp.Or(o.Cause, errNotReleased)}, nil
		}
		l.locked(func() {
			p.remote.state.Merge(cleanup.StateAfter(reply, nil))
			p.position = reply.Position
		})
	}
}

// blockingOrphan returns the orphan that has caused a refusal, or nil.
func blockingOrphan(orphans []cleanup.Orphan, mode Mode, holder string) *cleanup.Orphan {
	for i, o := range orphans {
		// A refusal names only one holder of a semaphore, so any orphan with a permit may
		// be in the way. One that stays for a whole TTL is not blamed on a guess.
		if o.ID == holder || mode == Permit && o.Holds && !protocol.IsPermanent(o.Cause) {
			return &orphans[i]
		}
	}
	return nil
}
