package protocol

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/send"
)

// A Release frees a lock that an ID holds, or takes the ID out of the queue. It
// may make several requests, one at a time. It is not safe for concurrent use.
type Release struct {
	ask        func(context.Context) error // makes one request; nil: release.lua is run on lock
	lock       *Lock                       // nil: not known
	unanswered bool                        // the server may have carried out a request that failed

	// For release.lua.
	args [2]any // the second may be nil
	part *send.MultiKeyOp
}

// NewReleaseFunc returns the release whose requests ask makes. ask returns nil if the ID
// held the lock, and ErrNotHeld if it did not.
func NewReleaseFunc(ask func(context.Context) error) *Release { return &Release{ask: ask} }

// Server returns the client of the server that r goes to, as far as that is known, or nil.
func (r *Release) Server() *redis.Client {
	if r.lock == nil {
		return nil
	}
	return send.ServerOf(r.lock.sender.Client(), r.lock.Key())
}

// NewRelease returns the release of id. used is the last token used of those
// that were reserved with its own; 0: none were.
func (l *Lock) NewRelease(id string, used int64) *Release {
	r := &Release{lock: l, args: [2]any{id}}
	if used != 0 || IsRetainingID(id) || strings.HasPrefix(id, "warlock:") { // see release.lua
		r.args[1] = used
	}
	return r
}

// NewUncontendedRelease returns the release of id, which probably writes alone: no
// other ID waits for the lock. It goes together with the requests of other locks,
// where it can.
func (l *Lock) NewUncontendedRelease(id string) *Release {
	r := l.NewRelease(id, 0)
	r.part = releasePart
	return r
}

// NewMinHoldRelease returns the release of id after which the lock stays taken for
// as long as left says when a request is sent.
func (l *Lock) NewMinHoldRelease(id string, left func() time.Duration) *Release {
	return &Release{lock: l, ask: func(ctx context.Context) error {
		left := left()
		if left <= 0 {
			return l.NewRelease(id, 0).request(ctx)
		}
		left += time.Millisecond - 1 // to round up
		told := 2
		if l.votes {
			told = 1
		}
		return yes(l.run(ctx, send.Once, lingerScript, send.Options{}, id, left.Milliseconds(), told))
	}}
}

// End says that an ID makes no more requests. A single server keeps nothing for it here.
func (l *Lock) End(string) {}

// request asks the server once to free the lock. It returns ErrNotHeld if the ID did not
// hold it.
func (r *Release) request(ctx context.Context) error {
	if r.ask != nil {
		return r.ask(ctx)
	}
	args, way := r.args[:], send.Options{}
	if args[1] == nil {
		args, way.MultiKeyOp = args[:1], r.part
	}
	return yes(r.lock.run(ctx, send.Once, releaseScript, way, args...))
}

// Try makes one request, which go-redis never repeats. If the ID holds the lock, the
// server hands the lock to the first waiter, or frees it. Otherwise the ID leaves
// the queue, and Try returns ErrNotHeld. After a request that was not answered Try
// returns nil in that case: the server may have carried that request out.
func (r *Release) Try(ctx context.Context) error {
	err := r.request(ctx)
	if errors.Is(err, ErrNotHeld) && r.unanswered {
		return nil
	}
	r.unanswered = r.unanswered || send.IsUnanswered(err) || r.deniedAfterWrite(err)
	return err
}

// deniedAfterWrite reports whether err denies a command that a script can run after it has
// ended the lease.
func (r *Release) deniedAfterWrite(err error) bool {
	if !IsDeniedInScript(err) {
		return false
	}
	switch deniedCommand(err) {
	case "GET":
		return false
	case "TIME": // only voter/release.lua reads the time after its write
		return r.lock == nil || r.lock.votes
	}
	return true
}

// Run tries until it is known whether the ID held the lock. Pauses between the
// tries grow to an eighth of a second. Run gives up when ctx ends, and where no
// waiting can help. It calls trouble with each error after which it tries
// again.
func (r *Release) Run(ctx context.Context, trouble func(error)) error {
	for pauses := new(backoff.Backoff); ; {
		err := r.Try(ctx)
		if IsReleaseDone(err) || ctx.Err() != nil {
			return err
		}
		trouble(err)
		if !backoff.Sleep(ctx, pauses.NextJittered()) {
			return err
		}
	}
}
