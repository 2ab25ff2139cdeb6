package lock

import (
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/claim"
	"github.com/warlock-go/warlock/internal/guard"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A lastResult is what Redis last said about a lock. Errors of calls are built
// from it, but only from the parts that a call has itself waited for.
type lastResult struct {
	err       error // of the last request; nil if it was granted or refused
	refusal   busy.Refusal
	refusals  uint64 // number of refusals so far
	contended bool   // the last request found a holder or other waiters

	// The last request or ballot that Redis has refused; see waiter.predates.
	refusedMode   Mode
	refusedNumber uint64

	awaitedSince      time.Time  // real time since which a reply is outstanding, or zero
	unrecognizedSince *time.Time // when a run of unrecognized error replies began, or nil
}

// unrecognizedTimeout is how long an unrecognized error reply counts as transient.
const unrecognizedTimeout = 3 * time.Second

// record stores the outcome of a request, and reports whether err is permanent.
func (r *lastResult) record(now time.Time, err error) (permanent bool) {
	kind := protocol.KindOf(err)
	if kind != protocol.KindUnrecognized {
		r.unrecognizedSince = nil
	} else if r.unrecognizedSince == nil {
		r.unrecognizedSince = new(now)
	}
	r.err = err
	r.awaitedSince = time.Time{}
	return kind == protocol.KindPermanent || errors.Is(err, ErrNotDurable) ||
		kind == protocol.KindUnrecognized && now.Sub(*r.unrecognizedSince) >= unrecognizedTimeout
}

// awaitReply records that a reply is outstanding.
func (r *lastResult) awaitReply() {
	if r.awaitedSince.IsZero() {
		r.awaitedSince = time.Now()
	}
}

// recordRefused records the end of a request that was refused, but not the holder.
func (r *lastResult) recordRefused(o *claim.Outcome) {
	r.record(o.Refusal.At, nil)
	r.contended = true
	r.err = o.Err
	r.refusal = busy.Refusal{}
}

// recordRefusal records a holder that is in the way.
func (r *lastResult) recordRefusal(refusal busy.Refusal) {
	r.refusal = refusal
	r.refusals++
}

// explain returns the last error, and the holder if there has been a refusal with the number first.
// It reports whether either is known.
func (r *lastResult) explain(first uint64) (_ busy.Refusal, known bool, err error) {
	switch {
	case r.refusals < first:
		return busy.Refusal{}, r.err != nil, r.err
	case errors.Is(r.err, claim.ErrCutShort):
		return r.refusal, true, nil
	}
	return r.refusal, true, r.err
}

// giveUpError returns the error of a call that gives up, for which explain has returned known and
// err. It blames Redis if nothing is known, or if a reply is overdue.
func (r *lastResult) giveUpError(known bool, err error) error {
	silence := claim.NoReplySince(r.awaitedSince)
	failed := err != nil && !errors.Is(err, claim.ErrCutShort)
	if !known || silence != claim.ErrCutShort && !failed {
		return silence
	}
	return guard.WithoutRepanic(err)
}
