package send

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// go-redis closes a connection on which a command gets READONLY, because the server's name may
// have moved to a new master. Two rules follow:
//
//  1. Such a command has done nothing, and is sent again at once. That gets it past any number of
//     pooled connections to a demoted master.
//  2. If new connections are read-only too, each further command would cost a dial. So the script
//     is then paused: see pause.go.

// A readOnlyLimiter applies both rules to one server. The zero value is ready to use.
type readOnlyLimiter struct {
	pauses scriptPauses

	mu       sync.Mutex // guards the fields below; locked after pauses.mu
	extras   int        // how many more commands allowExtra allows
	extrasAt time.Time  // when extras was last refilled
}

// A stillReadOnlyError is the READONLY of a script that had already been paused.
type stillReadOnlyError struct{ error }

func (e stillReadOnlyError) Unwrap() error { return e.error }

// IsStillReadOnly reports whether err is a READONLY that a prompt retry would only get again.
func IsStillReadOnly(err error) bool {
	_, ok := errors.AsType[stillReadOnlyError](err)
	return ok
}

// run calls send, which sends c to server, as often as the rules allow.
func (l *readOnlyLimiter) run(
	ctx context.Context, server *redis.Client, c *Command, pool poolKind,
	send func(context.Context) error,
) error {
	trial, err := l.pauses.await(ctx, c, func() bool { return l.allowExtra(server) })
	if err != nil {
		return err
	}
	err = send(ctx)
	if redis.IsReadOnlyError(err) && (trial == noTrial || l.allowExtra(server)) {
		err = l.repeat(ctx, server, pool, send)
	}
	switch {
	case redis.IsReadOnlyError(err):
		l.pauses.onRejected(c.Script, trial, err)
		if trial != noTrial {
			return stillReadOnlyError{err}
		}
	case trial != noTrial:
		l.pauses.end(c.Script)
	}
	return err
}

// repeat calls send until it gets past the replicas, or has had a new connection.
func (l *readOnlyLimiter) repeat(
	ctx context.Context, server *redis.Client, pool poolKind, send func(context.Context) error,
) error {
	for {
		// Neither sign suffices: send may use the other pool, and the program dials too.
		noneIdle := wouldDial(server, pool)
		before := dials(server)
		err := send(ctx)
		isNew := noneIdle && dials(server) != before
		if !redis.IsReadOnlyError(err) || isNew || !l.allowExtra(server) {
			return err
		}
	}
}

// dials counts the commands that have had to dial server.
func dials(server *redis.Client) uint32 {
	single, pipelined := pools(server)
	return single.Misses + pipelined.Misses
}

// allowExtra allows one repetition or early trial a second for each open connection. Otherwise
// MinIdleConns, which dials ahead of the commands, would keep them going.
func (l *readOnlyLimiter) allowExtra(server *redis.Client) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.extrasAt).Abs() >= time.Second {
		single, pipelined := pools(server)
		l.extras = int(single.TotalConns+pipelined.TotalConns) + 1
		l.extrasAt = time.Now()
	}
	l.extras--
	return l.extras >= 0
}
