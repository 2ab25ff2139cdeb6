package lock

import (
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/debt"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// An ID that was given up is released in the background, and until then it may
// hold the lock for nobody. No call may report such a lock as busy. If Redis is
// answering, the next request briefly waits for the release. If the orphan still
// causes a refusal, the error says why it was not released.

var errNotReleased = errors.New("no answer from Redis to a release")

// orphan records that id is given up. cause is the error of its last request, or nil.
func (l *Lock) orphan(id string, cause error) {
	o := debt.Orphan{ID: id, Cause: send.Defuse(cause)}
	if cause == nil || errors.Is(cause, ErrNotDurable) {
		o.Due = time.Now().Add(min(patience, l.answerTime()/4))
	}
	l.debts.Orphans.Add(l.server.Key(), o)
}

// onReleased handles the final outcome of a release of id. If Redis has rejected
// the release, the ID may keep the lock until its lease expires.
func (l *Lock) onReleased(id string, err error) {
	orphans, key := &l.debts.Orphans, l.server.Key()
	orphans.Remove(key, id)
	if protocol.Permanent(err) && !send.IsPanic(err) && !errors.Is(err, redis.ErrClosed) {
		l.orphan(id, err)
		time.AfterFunc(l.ttl, func() { orphans.Remove(key, id) })
	}
}

// blame returns the error to report in place of a refusal that one of orphans has
// caused, or nil if the lock is really busy.
func blame(orphans []debt.Orphan, mode Mode, holder string) error {
	for _, o := range orphans {
		// A refusal names only one holder of a semaphore, and any orphan may have the
		// missing permit. One that stays for a whole ttl is not blamed on a guess.
		if o.ID != holder && (mode != Permit || protocol.Permanent(o.Cause)) {
			continue
		}
		cause := o.Cause
		if cause == nil {
			cause = errNotReleased
		}
		return fmt.Errorf("%w (an earlier request of this process is not released yet)", cause)
	}
	return nil
}
