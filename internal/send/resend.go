package send

import (
	"errors"
	"math"
	"slices"

	"github.com/redis/go-redis/v9"
)

// This file decides what becomes of a request after its flight.

// An outcome is how a flight has ended.
type outcome struct {
	results     []Result // one for each item
	reconnected bool     // its connection was closed, and the next one should work
}

// end finishes or requeues the requests of f.
func (f *flight) end(o outcome) {
	n := f.queue.node
	n.direct.mu.Lock()
	defer n.direct.mu.Unlock()
	n.flights = slices.DeleteFunc(n.flights, func(other *flight) bool { return other == f })
	n.connections.add(f.pool, -1)
	if f.lost {
		n.connections.lost--
	} else {
		f.countLocked(-1)
	}
	var again []*request
	for i, item := range f.items {
		for j, r := range item.requests {
			switch result := f.queue.unpackLocked(item, j, o.results[i]); {
			case r.flight != f && (result.isMissing() || isSilence(result.Err)): // it has a copy
			case r.flight == f && f.shouldResendLocked(r, result, o):
				again = append(again, r)
			default:
				r.finishLocked(result)
			}
		}
	}
	for _, after := range f.after {
		go after()
	}
	n.direct.requeueLocked(again)
	n.advanceLocked()
}

// shouldResendLocked reports whether r needs another flight after result, and prepares it for that.
func (f *flight) shouldResendLocked(r *request, result Result, o outcome) bool {
	d := f.direct()
	switch err := result.Err; {
	case err == nil || !r.isWantedLocked():
		return result.isMissing()
	case o.reconnected && isSilence(err):
		r.disconnects++
	case f.pool == mainPool && errors.Is(err, redis.ErrPoolExhausted) && r.retries == 0:
		r.retries++ // the pool has run out just now, so r gets a pipeline
		return true
	case !f.isSingle() && !r.alone && d.faresBetterAlone(r, err):
		r.alone = true
	case f.mayRetry(r, r.retries, err):
		r.retries++
	default:
		return false
	}
	r.alone = r.alone || f.isSingle()
	r.repeated = r.repeated || IsUnanswered(result.Err) && !IsNotSent(result.Err)
	return true
}

// faresBetterAlone reports whether r has failed with err only because it was in a batch. go-redis
// neither retries nor redirects all of those.
func (d *direct) faresBetterAlone(r *request, err error) bool {
	_, moved := redis.IsMovedError(err)
	switch {
	case moved || IsWrongKeys(err): // perhaps the fault of the request whose context the batch used
		return true
	case r.callback != nil || IsStillReadOnly(err):
		return false
	case isNotReady(err) && d.single != nil:
		return r.Retry == Repeatable
	}
	return wrongServer(err)
}

// mayRetry reports whether to retry r after err, in the place of go-redis. A lease repeats its
// renewals itself.
func (f *flight) mayRetry(r *request, retries int16, err error) bool {
	return isWorthRetrying(err) && r.Retry != Once && r.callback == nil && !f.isRetriedByClient() &&
		int(retries) < min(f.direct().Describe().MaxRetries, math.MaxInt16)
}

// isWorthRetrying reports whether a command that has failed with err may succeed on another
// connection. A dial is not retried, because go-redis has already tried for 0.4 s.
func isWorthRetrying(err error) bool {
	isPermanent := errors.Is(err, redis.ErrClosed) || IsWrongKeys(err)
	return isSilence(err) && !isDialError(err) && !isPermanent ||
		ReplyContains(err, "READONLY") && !IsStillReadOnly(err)
}

// isSilence reports whether err leaves hope that another send gets a reply.
func isSilence(err error) bool { return IsUnanswered(err) && !IsHookFailure(err) }

// maxLosses bounds the copies of a request that hangs. It then waits for the last one.
const maxLosses = 2

// loseLocked gives up on the connection of f, and returns the requests to queue again.
func (f *flight) loseLocked() (again []*request) {
	f.lost = true
	f.countLocked(-1)
	f.queue.node.connections.lost++
	f.queue.pace.resume(f.queue.ordinaryLocked())
	for _, r := range f.requests {
		if r.flight == f && len(r.lostFlights) < maxLosses {
			r.lostFlights = append(r.lostFlights, f)
			r.repeated = true
			r.alone = r.alone || f.isSingle()
			again = append(again, r)
		}
	}
	return again
}

// onCopyFinishedLocked stops the lost flight f once nobody needs its replies. It may still be in a
// hook, or waiting for a connection. One that go-redis retries ends with its request's context
// instead: a late repeat does no harm, whereas hooks would see the cancellation as an error.
func (f *flight) onCopyFinishedLocked() {
	isNeeded := slices.ContainsFunc(f.requests, func(r *request) bool { return !r.finished })
	if !isNeeded && !f.isRetriedByClient() {
		f.cancel()
	}
}

// requeueLocked takes requests from their flights. Those that are still wanted are sent next.
func (d *direct) requeueLocked(requests []*request) {
	if len(requests) == 0 {
		return
	}
	for _, r := range slices.Backward(requests) {
		r.flight = nil
		if r.isWantedLocked() {
			d.queueLocked(r).pushFrontLocked(r)
		} else {
			r.dropLocked()
		}
	}
	d.advanceLocked() // in a cluster, they may now have another server
}
