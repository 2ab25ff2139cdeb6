package protocol

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/send"
)

// A Release frees a lock that an ID holds, or removes the ID from the queue. It
// keeps state across attempts, which may overlap.
type Release struct {
	attempt    func(context.Context) error // sends one request; if nil, release.lua is used
	lock       *Lock                       // nil if created by NewReleaseFunc
	mayHaveRun atomic.Int32                // attempts that are in flight, or may have taken effect

	// For release.lua.
	args     [3]any // all but the first may be nil
	multiKey *send.MultiKey
	bulk     bool
}

// NewReleaseFunc returns a Release that calls attempt for each request. attempt
// returns nil if the ID held the lock, and ErrNotHeld if it did not.
func NewReleaseFunc(attempt func(context.Context) error) *Release {
	return &Release{attempt: attempt}
}

// Server returns the server that r is sent to, or nil if unknown.
func (r *Release) Server() send.Server {
	if r.lock == nil {
		return nil
	}
	return r.lock.sender.Client().ServerOf(r.lock.Key())
}

// NewRelease returns a Release for id.
func (l *Lock) NewRelease(id string) *Release {
	r := &Release{lock: l, args: [3]any{id}}
	if IsRetainingID(id) || strings.HasPrefix(id, "warlock:") { // see release.lua
		r.args[1] = int64(0)
	}
	return r
}

// GiveBack makes r return the reserved tokens above used, up to highest, and returns r.
// It has no effect on a quorum, which reserves no tokens.
func (r *Release) GiveBack(used, highest int64) *Release {
	r.args[1], r.args[2] = used, highest
	return r
}

// SetBulk has r batched like a Request with Bulk.
func (r *Release) SetBulk() { r.bulk = true }

// NewUncontendedRelease returns a Release for a writer that probably has no
// waiters. It may be batched with requests for other locks.
func (l *Lock) NewUncontendedRelease(id string) *Release {
	r := l.NewRelease(id)
	r.multiKey = multiRelease
	return r
}

// NewMinHoldRelease returns a Release that keeps the lock taken for the rest of
// its minimum hold. left returns that time, and is called for each attempt.
func (l *Lock) NewMinHoldRelease(id string, left func() time.Duration) *Release {
	return &Release{lock: l, attempt: func(ctx context.Context) error {
		left := left()
		if left <= 0 {
			return l.NewRelease(id).request(ctx)
		}
		left += time.Millisecond - 1 // to round up
		wakeCount := 2
		if l.isVoter {
			wakeCount = 1
		}
		return parseHeld(l.run(ctx, send.Once, minHoldScript, send.Options{Urgent: true},
			id, left.Milliseconds(), wakeCount))
	}}
}

// End does nothing. Only a quorum lock has state to drop when an ID is finished.
func (l *Lock) End(string) {}

// Disown does nothing, like End.
func (l *Lock) Disown(string) {}

// request sends one request. It returns ErrNotHeld if the ID did not hold the lock.
func (r *Release) request(ctx context.Context) error {
	if r.attempt != nil {
		return r.attempt(ctx)
	}
	args := r.args[:]
	opts := send.Options{Urgent: true, Bulk: r.bulk}
	if args[1] == nil {
		args = args[:1]
		opts.MultiKey = r.multiKey
	} else if args[2] == nil {
		args = args[:2]
	}
	return parseHeld(r.lock.run(ctx, send.Once, releaseScript, opts, args...))
}

// Try makes one attempt, with go-redis retries disabled. If the ID holds the lock,
// the server hands it off to the first waiter or frees it. Otherwise the ID leaves
// the queue and Try returns ErrNotHeld, or nil if another attempt may
// have released the lock.
func (r *Release) Try(ctx context.Context) error {
	r.mayHaveRun.Add(1)
	err := r.request(ctx)
	if send.IsWrongKeys(err) { // the lock may have been granted under another context
		err = r.request(send.WithoutValues(ctx))
	}
	// If the request was sent twice, either reply shows that the ID is gone from this server. That
	// does not hold for NewReleaseFunc, whose error may come from one of several servers.
	if r.lock != nil && firstReply(err) != nil {
		return nil
	}
	if errors.Is(err, ErrNotHeld) && r.mayHaveRun.Load() > 1 {
		return nil
	}
	if send.IsServerError(err) && !r.deniedAfterWrite(err) {
		r.mayHaveRun.Add(-1)
	}
	return err
}

// deniedAfterWrite reports whether err is an ACL denial that may have stopped the
// script after it had already ended the lease.
func (r *Release) deniedAfterWrite(err error) bool {
	return IsDeniedInScript(err) && deniedCommand(err) != "GET" && deniedCommand(err) != "TIME"
}

// Run retries until it is known whether the ID held the lock, ctx ends or the
// error is permanent. The backoff grows to 128 ms. Run calls onRetry with each
// error that it is about to retry.
func (r *Release) Run(ctx context.Context, onRetry func(error)) error {
	for delays := new(backoff.Backoff); ; {
		err := r.Try(ctx)
		if IsReleaseDone(err) || ctx.Err() != nil {
			return err
		}
		onRetry(err)
		if !backoff.Sleep(ctx, delays.NextJittered()) {
			return err
		}
	}
}
