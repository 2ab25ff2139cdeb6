package send

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

// This file has the commands that a poolCheck sends.

// askNewConnection connects to server, and returns how long an echo of key then takes. A PING would
// not do, because it is answered by a proxy, and by a server that has paused only its writes.
//
// Only a PubSub dials while there are idle connections, and only its OnConnect can send a script.
func askNewConnection(server *redis.Client, key string) (roundTrip time.Duration, err error) {
	ask := func(ctx context.Context, conn *redis.Conn) error {
		if prepare := server.Options().OnConnect; prepare != nil {
			// go-redis closes the connection after an error, but not after a panic.
			if err := Guard(func() error { return prepare(ctx, conn) }); err != nil {
				return err
			}
		}
		sent := time.Now()
		c := echo(key, Once)
		if err := conn.Process(ctx, c.build(ctx, naming{})); IsUnanswered(err) {
			return err
		}
		roundTrip = time.Since(sent)
		return errHangUp
	}
	c, err := cloneForCheck(server, checkTimeout, ask)
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	err = Guard(func() error { return connectOnce(ctx, c) })
	if !errors.Is(err, errHangUp) {
		return 0, cmp.Or(err, errNotAsked)
	}
	return roundTrip, nil
}

var errNotAsked = errors.New("a new connection has skipped OnConnect")

// cloneForCheck returns a clone of server whose commands get one attempt with the given timeout,
// and do not count for the program's Limiter.
func cloneForCheck(
	server *redis.Client, timeout time.Duration, onConnect func(context.Context, *redis.Conn) error,
) (*redis.Client, error) {
	return clone(server, func(o *redis.Options) {
		o.ReadTimeout = timeout
		o.WriteTimeout = timeout
		o.MaxRetries = 0
		o.Limiter = nil
		o.OnConnect = onConnect
	})
}

// sweep starts a PING on each idle connection to server. go-redis closes those that do not answer
// within timeout. The others are kept for a moment, so that no second PING gets them.
func sweep(server *redis.Client, timeout time.Duration) {
	c, err := cloneForCheck(server, timeout, server.Options().OnConnect)
	if err == nil {
		err = Guard(func() error { // it calls the other hooks' methods
			c.AddHook(quietPings{})
			return nil
		})
	}
	if err != nil {
		return
	}
	ctx := context.Background()
	single, pipelined := pools(server)
	for range single.IdleConns {
		go Guard(func() error {
			conn := c.Conn()
			defer conn.Close()
			defer time.Sleep(settleTime)
			return conn.Ping(ctx).Err()
		})
	}
	for range pipelined.IdleConns {
		go Guard(func() error {
			pipe := c.Pipeline()
			pipe.Ping(ctx)
			_, err := pipe.Exec(ctx)
			return err
		})
	}
}

// quietPings is a hook that hides the failure of a PING from the program's hooks, which run
// around it. A circuit breaker would otherwise open just when the pool works again.
type quietPings struct{}

func (quietPings) DialHook(next redis.DialHook) redis.DialHook { return next }

func (quietPings) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		return hideIfPing(cmd, next(ctx, cmd))
	}
}

func (quietPings) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if len(cmds) != 1 {
			return next(ctx, cmds)
		}
		return hideIfPing(cmds[0], next(ctx, cmds))
	}
}

// hideIfPing returns err, unless cmd is a PING. A connection's handshake needs its errors.
func hideIfPing(cmd redis.Cmder, err error) error {
	if cmd.Name() != "ping" {
		return err
	}
	cmd.SetErr(nil)
	return nil
}
