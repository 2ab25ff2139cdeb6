package send

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

// cloneForPings returns a clone of server for [ping]. limiter, which may be nil, replaces the
// program's.
func cloneForPings(
	server *redis.Client, timeout time.Duration, limiter redis.Limiter,
) (*redis.Client, error) {
	c, err := cloneForCheck(server, timeout, func(o *redis.Options) { o.Limiter = limiter })
	if err != nil {
		return nil, err
	}
	return c, Guard(func() error { // it calls the other hooks' methods
		c.AddHook(quietPings{})
		return nil
	})
}

// ping sends a PING on the next connection of a pool, which go-redis closes if that fails. It
// returns the error from go-redis, and ignores those of the program's hooks.
func ping(ctx context.Context, c *redis.Client, pool poolKind) error {
	cmd := &pingCmd{StatusCmd: redis.NewStatusCmd(ctx, "ping")}
	_ = Guard(func() error {
		if pool == mainPool {
			return c.Process(ctx, cmd)
		}
		_, err := c.Pipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Process(ctx, cmd) })
		return err
	})
	return cmd.hidden
}

// closeIdle closes the next idle connection of a stale pool, by a PING that gets no time for a
// reply. It reports whether it has closed one that was in the pool.
//
// New connections work, so it avoids them. go-redis dials them to keep the pool's minimum, and
// hands them out first. It also dials for the PING if the idle connections have expired.
func closeIdle(ctx context.Context, server *redis.Client, pool poolKind) bool {
	if surplusConns(server, pool) <= 0 {
		return false
	}
	c, err := cloneForPings(server, time.Nanosecond, nil)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, settleTime) // rather than wait for a dial, or the pool
	defer cancel()
	before := dials(server)
	return errors.Is(ping(ctx, c, pool), os.ErrDeadlineExceeded) && dials(server) == before
}

type pingCmd struct {
	*redis.StatusCmd
	hidden error // see quietPings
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

// hideIfPing returns err, unless cmd is a pingCmd. A connection's handshake needs its errors.
func hideIfPing(cmd redis.Cmder, err error) error {
	ping, ok := cmd.(*pingCmd)
	if !ok {
		return err
	}
	ping.hidden = err
	ping.SetErr(nil)
	return nil
}
