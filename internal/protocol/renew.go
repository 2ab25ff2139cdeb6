package protocol

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/send"
)

// Renew makes the lease of id live for at least ttl from when the server runs
// the script. The token is the highest of those reserved for the lease. Of the
// lease of a reader, or of an ID that [Retains], waiting says that others queue
// for the lock.
func (l *Lock) Renew(ctx context.Context, r Renewal) (waiting bool, err error) {
	copies := l.copies()
	reply, err := l.run(ctx, repeatable, renewScript, send.Options{ReplicaWait: copies}, r.args()...)
	if slotMoves(err) {
		return false, l.renewAlone(ctx, r, copies)
	}
	return l.renewed(reply, err, copies)
}

// A Renewal lets a lease live longer.
type Renewal struct {
	ID    string
	Mode  Mode          // what ID has the lock for
	Token int64         // the highest of those reserved for the lease. 0: the caller does not know it
	TTL   time.Duration // from when the server runs the script

	// ReportWaiters says that the caller wants to know whether others wait, also for the
	// lease of a writer.
	ReportWaiters bool
}

// args returns the arguments of renew.lua.
func (r *Renewal) args() []any {
	args := []any{r.ID, r.TTL.Milliseconds(), fenceTTL(r.TTL), r.Token}
	if r.Mode == Permit || r.ReportWaiters {
		args = append(args, modes[r.Mode])
	}
	return args
}

// patienceShare is the share of its ttl for which a Renewal may wait for others,
// so that they go together.
const patienceShare = 100

// RenewAsync is Renew for a caller that does not wait for the answer: it calls
// done with it. It may return before that, or after. done must not block.
func (l *Lock) RenewAsync(ctx context.Context, r Renewal, done func(waiting bool, err error)) {
	part := renewPart
	if r.Mode != Write || r.ReportWaiters {
		part = nil
	}
	way := send.Options{MultiKeyOp: part, ReplicaWait: l.copies()}
	l.runLater(ctx, renewScript, way, r.TTL/patienceShare,
		func(reply any, err error) {
			if slotMoves(err) {
				go send.Call(func() error { return l.renewAlone(ctx, r, way.ReplicaWait) },
					func(err error) { done(false, err) })
				return
			}
			done(l.renewed(reply, err, way.ReplicaWait))
		},
		r.args()...)
}

// renewed reads the reply to a renewal. A renewal that too few replicas have may be lost, so
// its outcome is unknown.
func (l *Lock) renewed(reply any, err error, copies *send.ReplicaWait) (waiting bool, _ error) {
	waiting = err == nil && reply == int64(2)
	if !waiting {
		if err := yes(reply, err); err != nil {
			return false, err
		}
	}
	l.rights.note(renews)
	return waiting, durable(copies)
}

// ReportInUse answers the requests that asked whether id has the lock in use: it has.
// Later requests learn that from the server, for the ttl or until the ID's lease
// ends. Busy returns ErrNotHeld if the ID does not hold the lock.
func (l *Lock) ReportInUse(ctx context.Context, id string, ttl time.Duration) error {
	keys := l.keys[:keyCount-1] // not the deadlines of waiters
	return yes(l.runKeys(ctx, repeatable, busyScript, send.Options{}, keys, []any{id, ttl.Milliseconds()}))
}

// Blocks reports whether id holds the lock, and a live waiter cannot hold it beside id.
func (l *Lock) Blocks(ctx context.Context, id string) (bool, error) {
	err := yes(l.run(ctx, repeatable, blocksScript, send.Options{}, id))
	if errors.Is(err, ErrNotHeld) {
		return false, nil
	}
	return err == nil, err
}

// Extend is Renew for a caller that knows nothing of the lease but its ID.
func (l *Lock) Extend(ctx context.Context, id string, ttl time.Duration) error {
	_, err := l.Renew(ctx, Renewal{ID: id, TTL: ttl})
	return err
}
