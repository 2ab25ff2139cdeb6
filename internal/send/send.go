// Package send runs scripts through the user's client, individually or in
// batches, and bounds the wait by a context. By default, go-redis checks the
// context before sending and then reads until its own timeout, so callers use
// [Wait] unless the Sender honors deadlines.
//
// # Invariants
//
//  1. Every command goes through the user's client, so that its hooks and
//     overridden methods see it. The exceptions are WAIT on a cluster (see
//     [direct.sendToMaster]) and the commands that test connections.
//  2. No redis.Cmder is sent twice, because a hook may have modified it.
//  3. A caller that uses [Wait] returns when its context ends.
//  4. Each goroutine that this package starts exits when its command finishes.
//  5. [Finally] invokes its callback exactly once, whatever a hook does.
//  6. A script for a lock only grants if its keys have the client's one prefix:
//     see prefix.go.
//  7. The program shares the client, so dials and blocked connections are bounded, and a
//     connection is closed only if it fails: see stale.go, disconnect.go, readonly.go and
//     [waitLimits]. unwatched.go has the one exception.
//
// assumptions.go lists what the package relies on that go-redis does not promise.
package send

import (
	"context"
	"time"
)

// A Sender sends commands through one client. It is safe for concurrent use.
type Sender interface {
	// Send sends c and returns when it gets a reply or fails. If HonorsDeadline
	// is true, it also returns at ctx's deadline.
	Send(ctx context.Context, c Command) Result

	// SendAsync sends c and calls done with the result, before or after it
	// returns. c may wait up to delay for a batch. done must not block.
	SendAsync(ctx context.Context, c Command, delay time.Duration, done func(Result))

	// HonorsDeadline reports whether Send returns at its context's deadline, so
	// that the caller does not need Wait. It may change with each command.
	HonorsDeadline() bool

	// Client returns the client that the commands go through.
	Client() Client
}

// callSend is like [Finally] for a function that returns a Result.
func callSend(send func() Result, done func(Result)) {
	var reply any
	Finally(func() error {
		r := send()
		reply = r.Reply
		return r.Err
	}, func(err error) { done(Result{Reply: reply, Err: err}) })
}
