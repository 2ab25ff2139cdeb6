package cleanup

import (
	"container/heap"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A ReleaseQueue retries a client's pending releases in the background, each until the
// server replies or the ID's lease has expired. It uses real time, as the server does.
//
// Until a server has answered, and after a failure, only a few releases are in flight to it,
// and they all share one backoff delay. So an outage costs little however many calls have
// given up, and a server that is not responding delays no release on another. A server that
// answers gets all releases at once, because any of them may be the one that blocks a lock.
//
// The zero value is empty. It is safe for concurrent use.
type ReleaseQueue struct {
	Orphans Orphans // IDs with a pending release, if their locks record them

	mu         sync.Mutex  // guards the following
	size       int         // number of pending releases
	delayed    releaseHeap // releases that are not due yet
	due        map[*redis.Client]*serverQueue
	lastExpiry time.Time   // when dropExpiredLocked last ran
	lastAnswer time.Time   // when a release was last answered
	callbacks  []func()    // done callbacks for advanceLocked to run
	timer      *time.Timer // calls wake; nil until first used
}

// A serverQueue holds the releases that are due on one server.
type serverQueue struct {
	answers     bool             // the last attempt was answered
	inFlight    int              // attempts in flight, one goroutine each
	fresh       []pendingRelease // not attempted yet; LIFO, because older ones may always fail
	failed      []pendingRelease // attempted before; FIFO, served when fresh is empty
	backoff     backoff.Backoff  // reset by a reply
	pausedUntil time.Time        // end of the backoff delay
	lastErr     error            // error of the last failed attempt
}

type pendingRelease struct {
	release   *protocol.Release
	server    *redis.Client // nil if unknown
	notBefore time.Time
	expires   time.Time // by then the ID has expired on the server
	done      func(error)
	retried   func() // see AddAndFollow
	denied    bool   // done has been called with a denial
}

const (
	maxPending     = 1 << 16 // further releases are dropped, and their locks expire
	maxInFlight    = 8       // per server, unless it answers
	maxBurst       = 4096    // if it does
	attemptTimeout = 3 * time.Second
	expiryInterval = backoff.Max
)

var (
	errQueueFull = errors.New("too many pending releases: this lock will expire instead")
	errNotTried  = errors.New("the release timed out")
)

// Add attempts r after delay, and retries until it is answered or lifetime has
// passed. It then calls done with the last error, on another goroutine. done
// must not block. After a [protocol.IsPermanentDenial] error, done is called at
// once and the retries continue.
func (q *ReleaseQueue) Add(r *protocol.Release, delay, lifetime time.Duration, done func(error)) {
	q.AddAndFollow(r, delay, lifetime, done, func() {})
}

// AddAndFollow is like Add. If done was called early with a denial, it also calls
// retried once the retries have ended and done has returned. retried must not block.
func (q *ReleaseQueue) AddAndFollow(
	r *protocol.Release, delay, lifetime time.Duration, done func(error), retried func(),
) {
	notBefore := time.Now().Add(delay)
	p := pendingRelease{
		release: r, server: r.Server(), notBefore: notBefore, expires: notBefore.Add(lifetime),
		done: done, retried: retried,
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.size++; q.size > maxPending {
		q.finishLocked(p, errQueueFull)
	} else {
		heap.Push(&q.delayed, p)
	}
	q.advanceLocked()
}

// LastAnswer returns when a server last answered a release, or the zero time.
func (q *ReleaseQueue) LastAnswer() time.Time {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lastAnswer
}

// finishLocked ends a pending release. The next advanceLocked runs its callback.
func (q *ReleaseQueue) finishLocked(p pendingRelease, err error) {
	q.size--
	q.callbacks = append(q.callbacks, func() { p.done(err) })
}

// reportDenialLocked reports the first denial of p, and returns the release to retry.
func (q *ReleaseQueue) reportDenialLocked(p pendingRelease, err error) pendingRelease {
	done, retried, reported := p.done, p.retried, make(chan struct{})
	q.callbacks = append(q.callbacks, func() {
		defer close(reported)
		done(err)
	})
	p.denied = true
	p.done = func(error) {
		<-reported
		retried()
	}
	return p
}

// advanceLocked does all work that is due, and sets the timer for the rest.
func (q *ReleaseQueue) advanceLocked() {
	now := time.Now()
	q.moveDueLocked(now)
	if now.Sub(q.lastExpiry) >= expiryInterval {
		q.lastExpiry = now
		q.dropExpiredLocked(now)
	}
	var next time.Time // when more work is due
	if len(q.delayed) > 0 {
		next = q.delayed[0].notBefore
	}
	for server, sq := range q.due {
		q.startAttemptsLocked(sq, now)
		if len(sq.fresh)+len(sq.failed) > 0 {
			next = earlier(next, q.lastExpiry.Add(expiryInterval))
			if sq.inFlight == 0 {
				next = earlier(next, sq.pausedUntil)
			}
		} else if sq.inFlight == 0 {
			delete(q.due, server)
		}
	}
	q.setTimerLocked(next, now)
	if callbacks := q.callbacks; len(callbacks) > 0 {
		q.callbacks = nil
		go func() { // a callback may need a mutex that the caller holds
			for _, callback := range callbacks {
				callback()
			}
		}()
	}
}

// earlier returns the earlier of two times, of which the first may be zero.
func earlier(t, u time.Time) time.Time {
	if t.IsZero() || u.Before(t) {
		return u
	}
	return t
}

// setTimerLocked schedules wake for next, or stops the timer if next is zero.
func (q *ReleaseQueue) setTimerLocked(next, now time.Time) {
	switch {
	case next.IsZero():
		if q.timer != nil {
			q.timer.Stop()
		}
	case q.timer == nil:
		q.timer = time.AfterFunc(next.Sub(now), q.wake)
	default:
		q.timer.Reset(next.Sub(now))
	}
}

func (q *ReleaseQueue) wake() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.advanceLocked()
}

// moveDueLocked moves the releases that are due to their servers' queues.
func (q *ReleaseQueue) moveDueLocked(now time.Time) {
	for len(q.delayed) > 0 && !q.delayed[0].notBefore.After(now) {
		p := heap.Pop(&q.delayed).(pendingRelease)
		sq := q.due[p.server]
		if sq == nil {
			if q.due == nil {
				q.due = make(map[*redis.Client]*serverQueue)
			}
			sq = new(serverQueue)
			q.due[p.server] = sq
		}
		sq.fresh = append(sq.fresh, p)
	}
}

// dropExpiredLocked ends the releases that expired while they waited for an attempt.
func (q *ReleaseQueue) dropExpiredLocked(now time.Time) {
	for _, sq := range q.due {
		expired := func(p pendingRelease) bool {
			if now.Before(p.expires) {
				return false
			}
			q.expireLocked(sq, p)
			return true
		}
		sq.fresh = slices.DeleteFunc(sq.fresh, expired)
		sq.failed = slices.DeleteFunc(sq.failed, expired)
	}
}

func (q *ReleaseQueue) expireLocked(sq *serverQueue, p pendingRelease) {
	err := sq.lastErr
	if err == nil {
		err = errNotTried
	}
	q.finishLocked(p, err)
}

// startAttemptsLocked starts releases up to the limit, except during a backoff delay.
func (q *ReleaseQueue) startAttemptsLocked(sq *serverQueue, now time.Time) {
	for (sq.inFlight < maxInFlight || sq.answers && sq.inFlight < maxBurst) &&
		!now.Before(sq.pausedUntil) {
		p, ok := sq.pop()
		switch {
		case !ok:
			return
		case now.Before(p.expires):
			sq.inFlight++
			go send.Finally(p.attempt, func(err error) { q.onResult(sq, p, err) })
		default:
			q.expireLocked(sq, p)
		}
	}
}

// pop removes and returns the next release to attempt, if any.
func (sq *serverQueue) pop() (p pendingRelease, ok bool) {
	if last := len(sq.fresh) - 1; last >= 0 {
		p, sq.fresh = sq.fresh[last], sq.fresh[:last]
		return p, true
	}
	if len(sq.failed) == 0 {
		return p, false
	}
	p, sq.failed = sq.failed[0], sq.failed[1:]
	return p, true
}

func (p pendingRelease) attempt() error {
	ctx, cancel := context.WithTimeout(context.Background(),
		min(attemptTimeout, time.Until(p.expires)))
	defer cancel()
	return p.release.Try(ctx)
}

// onResult handles the result of an attempt.
func (q *ReleaseQueue) onResult(sq *serverQueue, p pendingRelease, err error) {
	answered := protocol.IsReleaseDone(err) && !protocol.IsPermanentDenial(err)
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	sq.inFlight--
	if sq.answers = answered; answered {
		sq.backoff, sq.pausedUntil, sq.lastErr = backoff.Backoff{}, time.Time{}, nil
		q.lastAnswer = now
	} else if sq.lastErr = err; !now.Before(sq.pausedUntil) { // unless already paused
		sq.pausedUntil = now.Add(sq.backoff.NextJittered())
	}
	if protocol.IsPermanentDenial(err) && !p.denied {
		p = q.reportDenialLocked(p, err)
	}
	if answered || !now.Before(p.expires) {
		q.finishLocked(p, err)
	} else {
		sq.failed = append(sq.failed, p)
	}
	if errors.Is(err, redis.ErrClosed) { // all others would fail too
		q.finishAllLocked(err)
	}
	q.advanceLocked()
}

// finishAllLocked ends all releases that are not in flight.
func (q *ReleaseQueue) finishAllLocked(err error) {
	all := q.delayed
	q.delayed = nil
	for _, sq := range q.due {
		all = append(append(all, sq.fresh...), sq.failed...)
		sq.fresh, sq.failed = nil, nil
	}
	for _, p := range all {
		q.finishLocked(p, err)
	}
}

// A releaseHeap is a min-heap ordered by notBefore.
type releaseHeap []pendingRelease

func (h releaseHeap) Len() int           { return len(h) }
func (h releaseHeap) Less(i, j int) bool { return h[i].notBefore.Before(h[j].notBefore) }
func (h releaseHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *releaseHeap) Push(x any)        { *h = append(*h, x.(pendingRelease)) }

func (h *releaseHeap) Pop() any {
	last := len(*h) - 1
	p := (*h)[last]
	(*h)[last] = pendingRelease{}
	*h = (*h)[:last]
	return p
}
