package send

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// go-redis closes a connection on which a command gets READONLY, because the server's name may
// have moved to a new master. Two rules follow:
//
//  1. Such a command has done nothing, and is sent again at once. That gets it past any number of
//     pooled connections to a demoted master.
//  2. If new connections are read-only too, each further command would cost a dial. So the script
//     is then sent once in each readOnlyPause, and fails with the same error in between.

const (
	readOnlyPause = 100 * time.Millisecond

	// urgentPause is for releases, whose retries have a backoff. The pause must not add to that.
	urgentPause = 25 * time.Millisecond
)

func pauseOf(c *Command) time.Duration {
	if c.Urgent {
		return urgentPause
	}
	return readOnlyPause
}

// A readOnlyLimiter applies both rules to one server. The zero value is ready to use.
type readOnlyLimiter struct {
	anyPaused atomic.Bool // mirrors len(paused) > 0

	mu sync.Mutex // guards the fields below

	// paused is by script, because a replica still runs those that only read, and because a crowd
	// of waiters must not use up the turns of the renewals.
	paused map[any]readOnlyScript

	repeats   int       // how many more repetitions rule 1 may make
	repeatsAt time.Time // when repeats was last refilled
}

// A readOnlyScript is a script that a new connection has rejected.
type readOnlyScript struct {
	err   error
	until time.Time
}

// run calls send, which sends c to server, as often as the rules allow.
func (l *readOnlyLimiter) run(
	ctx context.Context, server *redis.Client, c *Command, pool poolKind,
	send func(context.Context) error,
) error {
	afterPause, err := l.admit(c.Script, pauseOf(c))
	if err != nil {
		return err
	}
	err = send(ctx)
	if redis.IsReadOnlyError(err) && (!afterPause || l.mayRepeat(server)) {
		err = l.repeat(ctx, server, pool, send)
	}
	if afterPause || redis.IsReadOnlyError(err) {
		l.record(c.Script, pauseOf(c), err)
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
		if !redis.IsReadOnlyError(err) || isNew || !l.mayRepeat(server) {
			return err
		}
	}
}

// dials counts the commands that have had to dial server.
func dials(server *redis.Client) uint32 {
	single, pipelined := pools(server)
	return single.Misses + pipelined.Misses
}

// mayRepeat allows one repetition a second for each open connection. Otherwise MinIdleConns,
// which dials ahead of the commands, would keep them going.
func (l *readOnlyLimiter) mayRepeat(server *redis.Client) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.repeatsAt).Abs() >= time.Second {
		single, pipelined := pools(server)
		l.repeats = int(single.TotalConns+pipelined.TotalConns) + 1
		l.repeatsAt = time.Now()
	}
	l.repeats--
	return l.repeats >= 0
}

// admit returns an error if script is paused. Otherwise it reports whether a pause has just ended,
// and if so it starts the next, so that only this command finds out whether the server has changed.
func (l *readOnlyLimiter) admit(script any, pause time.Duration) (afterPause bool, err error) {
	if !l.anyPaused.Load() {
		return false, nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(l.paused, func(_ any, s readOnlyScript) bool {
		return now.Sub(s.until).Abs() > readOnlyPause // too old to say anything about the server
	})
	l.anyPaused.Store(len(l.paused) > 0)
	s, paused := l.paused[script]
	switch {
	case !paused:
		return false, nil
	case now.Before(s.until):
		return false, s.err
	}
	s.until = now.Add(pause)
	l.paused[script] = s
	return true, nil
}

// record pauses script if it has failed with READONLY, and otherwise ends its pause.
func (l *readOnlyLimiter) record(script any, pause time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !redis.IsReadOnlyError(err) {
		delete(l.paused, script)
		return
	}
	if l.paused == nil {
		l.paused = make(map[any]readOnlyScript)
	}
	l.paused[script] = readOnlyScript{err: err, until: time.Now().Add(pause)}
	l.anyPaused.Store(true)
}
