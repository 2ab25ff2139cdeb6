package driver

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
//     pooled connections to a demoted master. A round trip for each could outlast a lease, so
//     every further READONLY also closes idle connections: one, then four, then 16 and so on.
//  2. If new connections are read-only too, each further command would cost a dial. So the script
//     is then paused: see pause.go.

// A readOnlyLimiter applies both rules to one server. The zero value is ready to use.
type readOnlyLimiter struct {
	pauses      scriptPauses
	repeats     connectionBudget // for rule 1
	earlyTrials connectionBudget // for rule 2
}

// A stillReadOnlyError is the READONLY of a script that had already been paused.
type stillReadOnlyError struct{ error }

func (e stillReadOnlyError) Unwrap() error { return e.error }

// IsStillReadOnly reports whether err is a READONLY that a prompt retry would only get again.
func IsStillReadOnly(err error) bool {
	_, ok := errors.AsType[stillReadOnlyError](err)
	return ok
}

// run calls send, which sends t to server, as often as the rules allow.
func (l *readOnlyLimiter) run(
	ctx context.Context, server *redis.Client, t *Trip, send func(context.Context) error,
) error {
	trial, err := l.pauses.await(ctx, t, func() bool { return l.earlyTrials.take(server) })
	if err != nil {
		return err
	}
	if trial != noTrial {
		l.repeats.refill(server) // before the rejected connections are closed
	}
	err = send(ctx)
	if redis.IsReadOnlyError(err) && (trial == noTrial || l.repeats.take(server)) {
		err = l.repeat(ctx, server, t.Pool, send)
	}
	switch {
	case redis.IsReadOnlyError(err):
		l.pauses.onRejected(t.Scripts[0].Body, trial, err)
		if trial != noTrial {
			return stillReadOnlyError{err}
		}
	case trial != noTrial:
		l.pauses.end(t.Scripts[0].Body)
	}
	return err
}

// repeat calls send until it gets past the replicas, or has had a new connection.
func (l *readOnlyLimiter) repeat(
	ctx context.Context, server *redis.Client, pool PoolKind, send func(context.Context) error,
) error {
	for toClose := 1; ; toClose = min(4*toClose, server.Options().PoolSize) {
		// Neither sign suffices: send may use the other pool, and the program dials too.
		noneIdle := wouldDial(server, pool)
		dialsBefore, closedBefore := dials(server), closedConns(server)
		err := send(ctx)
		isNew := noneIdle && dials(server) != dialsBefore
		if !redis.IsReadOnlyError(err) || isNew || !l.repeats.take(server) {
			return err
		}
		for kind, closed := range closedConns(server) {
			if closed != closedBefore[kind] { // leave a pool alone that has had no failure
				l.closeUpTo(ctx, server, PoolKind(kind), toClose)
			}
		}
	}
}

// closeUpTo closes up to n idle connections of a pool, as the budget allows.
func (l *readOnlyLimiter) closeUpTo(
	ctx context.Context, server *redis.Client, pool PoolKind, n int,
) {
	for range n {
		if !closeIdle(ctx, server, pool) || !l.repeats.take(server) {
			return
		}
	}
}

// closedConns counts the connections to server that go-redis has discarded, by PoolKind.
func closedConns(server *redis.Client) [2]uint32 {
	single, pipelined := pools(server)
	return [...]uint32{MainPool: single.StaleConns, PipelinePool: pipelined.StaleConns}
}

// dials counts the commands that have had to dial server.
func dials(server *redis.Client) uint32 {
	single, pipelined := pools(server)
	return single.Misses + pipelined.Misses
}

// A connectionBudget allows one command a second for each open connection, and one more. An empty
// pool would be no limit, because MinIdleConns dials ahead of the commands.
type connectionBudget struct {
	mu       sync.Mutex // guards the fields below; locked after scriptPauses.mu
	left     int
	filledAt time.Time
}

// refill renews b if that is due.
func (b *connectionBudget) refill(server *redis.Client) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.filledAt).Abs() >= time.Second {
		single, pipelined := pools(server)
		b.left = int(single.TotalConns+pipelined.TotalConns) + 1
		b.filledAt = time.Now()
	}
}

// take reports whether one more command may be sent.
func (b *connectionBudget) take(server *redis.Client) bool {
	b.refill(server)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.left--
	return b.left >= 0
}
