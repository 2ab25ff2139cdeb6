// Package send sends scripts through the user's client and waits for their
// results: one at a time or in batches, and no longer than a context lasts. It
// is the only package that knows that go-redis may ignore a context: by default
// go-redis checks it before it sends, and then reads until its own timeout.
//
// # Invariants
//
//  1. Every command goes through the client that the user gave, so that its
//     hooks and its overridden methods see it. The one exception is WAIT on a
//     cluster: see [direct.checkNode].
//  2. No redis.Cmder is sent twice: a hook may have changed it.
//  3. A caller waits for a command no longer than its context lasts, if it
//     waits by Wait.
//  4. Each goroutine that this package starts ends with the command that it
//     carries.
//  5. A request that [Call] makes ends in one callback, whatever a hook does.
package send

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

// A Sender carries commands to the servers of one client. Its methods may be
// called concurrently.
type Sender interface {
	// Send sends c and returns when it has been answered or has failed. Where
	// HonorsDeadline reports true, Send also returns at the deadline of ctx.
	Send(ctx context.Context, c Command) Result

	// SendAsync sends c as Send does, and calls done with the result. It may
	// return before that, or after. c may wait for others for as long as
	// patience. done must not block.
	SendAsync(ctx context.Context, c Command, patience time.Duration, done func(Result))

	// HonorsDeadline reports whether Send returns at the deadline of its
	// context by itself, so that a caller with a deadline needs no Wait. It may
	// change with each command.
	HonorsDeadline() bool

	// Client returns the client.
	Client() redis.UniversalClient
}

// MaxRetries returns how often client retries a command that failed.
func MaxRetries(client redis.UniversalClient) int {
	const byDefault = 3
	if c, ok := Underlying(client).(*redis.Client); ok {
		return c.Options().MaxRetries
	}
	return byDefault
}

// callSend runs send as [Call] runs a request, and calls done with its result.
func callSend(send func() Result, done func(Result)) {
	var reply any
	Call(func() error {
		r := send()
		reply = r.Reply
		return r.Err
	}, func(err error) { done(Result{reply, err}) })
}
