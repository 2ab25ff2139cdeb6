package send

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// cloneForPings is like [cloneForCheck], but the clone is for [ping].
func cloneForPings(
	server *redis.Client, timeout time.Duration, change func(*redis.Options),
) (*redis.Client, error) {
	c, err := cloneForCheck(server, timeout, change)
	if err != nil {
		return nil, err
	}
	return c, Guard(func() error { // it calls the other hooks' methods
		c.AddHook(quietPings{})
		return nil
	})
}

// ping sends a PING with args on the next connection of a pool, which go-redis closes if that
// fails. It returns the error from go-redis, and ignores those of the program's hooks.
func ping(ctx context.Context, c *redis.Client, pool poolKind, args ...any) error {
	cmd := &pingCmd{
		StatusCmd: redis.NewStatusCmd(ctx, "ping"),
		hidden:    redis.NewStatusCmd(ctx, append([]any{"ping"}, args...)...),
	}
	_ = Guard(func() error {
		if pool == mainPool {
			return c.Process(ctx, cmd)
		}
		_, err := c.Pipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Process(ctx, cmd) })
		return err
	})
	return cmd.hidden.Err()
}

// errClosedIdle is the result of a PING that has closed its connection on purpose.
var errClosedIdle = errors.New("closed an idle connection")

// closeIdle closes the next connection of a stale pool without a round trip, and returns
// errClosedIdle. A connection that has never been used probably works, so it gets an ordinary
// [ping]. go-redis dials one if the idle connections have expired, or to keep the pool's minimum.
func closeIdle(ctx context.Context, server *redis.Client, pool poolKind) error {
	var arg closingArg
	c, err := cloneForPings(server, server.Options().ReadTimeout, func(o *redis.Options) {
		o.OnConnect = func(ctx context.Context, conn *redis.Conn) error {
			arg.isNew.Store(true)
			return onConnect(ctx, server, conn)
		}
	})
	if err != nil {
		return err
	}
	return ping(ctx, c, pool, &arg)
}

// A closingArg makes a command fail while it is written, unless the connection is new.
type closingArg struct{ isNew atomic.Bool }

func (a *closingArg) MarshalBinary() ([]byte, error) {
	if a.isNew.Load() {
		return nil, nil
	}
	return nil, errClosedIdle
}

// A pingCmd is what the program's hooks see of a PING.
type pingCmd struct {
	*redis.StatusCmd
	hidden *redis.StatusCmd // what is sent
}

// quietPings is a hook that hides the failure of a PING from the program's hooks, which run
// around it. A circuit breaker would otherwise open just when the pool works again. Other commands
// pass, because a connection's handshake needs its errors.
type quietPings struct{}

func (quietPings) DialHook(next redis.DialHook) redis.DialHook { return next }

func (quietPings) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		ping, ok := cmd.(*pingCmd)
		if !ok {
			return next(ctx, cmd)
		}
		ping.hidden.SetErr(next(ctx, ping.hidden))
		return nil
	}
}

func (quietPings) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if len(cmds) == 1 {
			if ping, ok := cmds[0].(*pingCmd); ok {
				ping.hidden.SetErr(next(ctx, []redis.Cmder{ping.hidden}))
				return nil
			}
		}
		return next(ctx, cmds)
	}
}
