package lock

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// An orphan is an abandoned ID whose release has not succeeded yet. It may hold
// the lock in Redis, but that must not make a free lock look busy. A request that
// is refused because of an orphan waits briefly for its release, and is retried.
// If the orphan stays, the call's error says why.
//
// Orphans that nothing is wrong with come from calls that gave up, as thousands do on
// a busy key. A request that has joined the Redis queue just waits behind them. A try
// that keeps finding new ones reports the lock as busy.

const (
	orphanTimeout  = time.Second // bounds a request's waits, as does a quarter of the TTL
	maxOrphanWaits = 3
)

var errNotReleased = errors.New("no reply from Redis to a release")

// An orphanError is reported instead of a refusal that an orphan has caused.
type orphanError struct{ cause error }

func (e orphanError) Unwrap() error { return e.cause }
func (e orphanError) Error() string {
	return e.cause.Error() + " (an earlier request from this process has not been released yet)"
}

func (r releaser) orphans() (all *cleanup.Orphans, key string) {
	return &r.lock.cfg.group.releases.Orphans, r.lock.backend.Key()
}

// sendsInBulk reports whether a Lock that does not batch its requests is to batch those that join
// or leave the Redis queue. Several orphans at once show that many Locks of the client overload the
// key. Sent individually, their requests would take the CPU time and connections that holders need.
func (l *Lock) sendsInBulk(orphans []cleanup.Orphan) bool {
	return len(orphans) > 1 && l.cfg.group.batching == unbatched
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
		o.Cause = lastErr
		o.Holds = true
		if e, ok := errors.AsType[orphanError](lastErr); ok { // that grant was another ID's
			o.Cause = e.cause
			o.Holds = false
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

// awaitOrphan waits for the release of o, unless that has failed, and reports whether
// to send another request. start is when the first request was sent.
func (l *Lock) awaitOrphan(ctx context.Context, o *cleanup.Orphan, start time.Time) bool {
	releaseFailed := o.Cause != nil && !errors.Is(o.Cause, ErrNotDurable)
	if releaseFailed {
		return o.Removed() // its retry may have succeeded while the request was in flight
	}
	return o.Await(ctx, start.Add(min(orphanTimeout, l.cfg.replyTimeout()/4)))
}

// refusalError returns the error to report instead of a refusal, or nil if the lock is
// really busy. o is the orphan that has caused the refusal, if any.
func refusalError(o *cleanup.Orphan, reply protocol.AcquireReply) error {
	switch {
	case reply.HolderNotDurable && (o == nil || o.Cause == nil): // an orphan once its WAIT ends
		return orphanError{ErrNotDurable}
	case o == nil:
		return nil
	}
	return orphanError{cmp.Or(o.Cause, errNotReleased)}
}

// blockingOrphan returns the orphan that has caused a refusal, or nil.
func blockingOrphan(orphans []cleanup.Orphan, reply protocol.AcquireReply) *cleanup.Orphan {
	for i, o := range orphans {
		// A request for a permit learns how many are held, but only one holder's ID. So any orphan
		// with a permit may be in the way. One that stays for a whole TTL is not blamed on a guess.
		mayHavePermit := reply.Permits > 0 && o.Holds
		if o.ID == reply.Holder || mayHavePermit && !protocol.IsPermanent(o.Cause) {
			return &orphans[i]
		}
	}
	return nil
}
