package send

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/backoff"
)

// go-redis closes a connection on which a command gets READONLY, because the server's name may
// have moved to a new master. Two rules follow:
//
//  1. Such a command has done nothing, and is sent again at once. That gets it past any number of
//     pooled connections to a demoted master.
//  2. If new connections are read-only too, each further command would cost a dial. So the script
//     is then sent once in each readOnlyPause. One command waits for that turn, and so notices if
//     the server has recovered. Any others fail at once with the same error.

const readOnlyPause = 100 * time.Millisecond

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
	until time.Time // the next turn that no command has reserved
}

// run calls send, which sends c to server, as often as the rules allow.
func (l *readOnlyLimiter) run(
	ctx context.Context, server *redis.Client, c *Command, pool poolKind,
	send func(context.Context) error,
) error {
	maxWait := readOnlyPause
	if c.Hurried {
		maxWait = 0
	}
	wait, paused := l.reserve(c.Script, maxWait)
	if wait > maxWait || wait > 0 && !backoff.Sleep(ctx, wait) {
		return paused
	}
	err := send(ctx)
	if redis.IsReadOnlyError(err) && (paused == nil || l.mayRepeat(server)) {
		err = l.repeat(ctx, server, pool, send)
	}
	if paused != nil || redis.IsReadOnlyError(err) {
		l.record(c.Script, err)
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

// reserve returns the time until script's next turn, and the error that has paused it, if any. It
// takes that turn, unless it is more than maxWait away.
func (l *readOnlyLimiter) reserve(
	script any, maxWait time.Duration,
) (wait time.Duration, paused error) {
	if !l.anyPaused.Load() {
		return 0, nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(l.paused, func(_ any, s readOnlyScript) bool {
		ahead := s.until.Sub(now) // too old to say anything, or from another synctest bubble
		return ahead < -readOnlyPause || ahead > 2*readOnlyPause
	})
	l.anyPaused.Store(len(l.paused) > 0)
	s, ok := l.paused[script]
	wait = max(s.until.Sub(now), 0)
	if ok && wait <= maxWait {
		s.until = now.Add(wait + readOnlyPause)
		l.paused[script] = s
	}
	return wait, s.err
}

// record pauses script if it has failed with READONLY, and otherwise ends its pause.
func (l *readOnlyLimiter) record(script any, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !redis.IsReadOnlyError(err) {
		delete(l.paused, script)
		return
	}
	if l.paused == nil {
		l.paused = make(map[any]readOnlyScript)
	}
	pause := max(time.Until(l.paused[script].until), readOnlyPause)
	l.paused[script] = readOnlyScript{err: err, until: time.Now().Add(pause)}
	l.anyPaused.Store(true)
}
