package driver

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/guard"
)

// ping sends a PING with args on the next connection of a pool, which go-redis closes if that
// fails. It returns the error from go-redis, and ignores those of the program's hooks.
//
// change modifies the options for this PING.
func ping(
	ctx context.Context, server *redis.Client, pool PoolKind, change func(*redis.Options),
	args ...any,
) error {
	c, err := cloneForCheck(server, server.Options().ReadTimeout, change)
	if err != nil {
		return err
	}
	hook := &quietPing{cmd: redis.NewStatusCmd(ctx, append([]any{"ping"}, args...)...)}
	_ = guard.Call(func() error {
		c.AddHook(hook) // it calls the other hooks' methods
		if pool == MainPool {
			return c.Ping(ctx).Err()
		}
		_, err := c.Pipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Ping(ctx).Err() })
		return err
	})
	return hook.cmd.Err()
}

// closeIdle closes the next idle connection of a stale pool without a round trip, by a PING that
// cannot be encoded. It reports whether it has done so at once.
//
// It spares connections that may be new. go-redis dials those to keep the pool's minimum, and hands
// them out first. It also dials for the PING if the idle connections have expired.
func closeIdle(ctx context.Context, server *redis.Client, pool PoolKind) bool {
	if !hasSurplus(server, pool) {
		return false
	}
	var arg closingArg
	noteHandshake := func(o *redis.Options) {
		o.OnConnect = func(ctx context.Context, conn *redis.Conn) error {
			arg.isNew.Store(true)
			return onConnect(ctx, server, conn)
		}
	}
	done := make(chan error, 1)
	go func() {
		// A handshake may outlast the caller.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkTimeout)
		defer cancel()
		done <- ping(ctx, server, pool, noteHandshake, &arg)
	}()
	select {
	case err := <-done:
		return errors.Is(err, errClosing)
	case <-time.After(SettleTime): // rather than wait for the pool, a dial or a handshake
		return false
	}
}

var errClosing = errors.New("closing an idle connection")

// A closingArg makes a command fail while it is written, unless the connection is new.
type closingArg struct{ isNew atomic.Bool }

func (a *closingArg) MarshalBinary() ([]byte, error) {
	if a.isNew.Load() {
		return []byte("PONG"), nil // Redis echoes it, so hooks see the usual reply
	}
	return nil, errClosing
}

// A quietPing is a hook that sends cmd in place of a PING, and hides its failure from the program's
// hooks, which run around it. Otherwise a circuit breaker would open when the pool works again.
type quietPing struct {
	cmd  *redis.StatusCmd
	sent atomic.Bool
}

// replaces reports whether cmd is the PING, which a hook may have copied. Any later command belongs
// to a connection's handshake, which needs its errors.
func (q *quietPing) replaces(cmd redis.Cmder) bool {
	return cmd.Name() == "ping" && !q.sent.Swap(true)
}

// record stores err in q.cmd, and copies the reply, but not the error, to replaced.
func (q *quietPing) record(replaced redis.Cmder, err error) {
	q.cmd.SetErr(err)
	if status, ok := replaced.(*redis.StatusCmd); ok {
		status.SetVal(q.cmd.Val())
	}
}

func (*quietPing) DialHook(next redis.DialHook) redis.DialHook { return next }

func (q *quietPing) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		if !q.replaces(cmd) {
			return next(ctx, cmd)
		}
		q.record(cmd, next(ctx, q.cmd))
		return nil
	}
}

func (q *quietPing) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if len(cmds) != 1 || !q.replaces(cmds[0]) {
			return next(ctx, cmds)
		}
		q.record(cmds[0], next(ctx, []redis.Cmder{q.cmd}))
		return nil
	}
}

// Dial adds a connection to the pool for pipelines of s, if that has no idle one.
func (s poolOwner) Dial(ctx context.Context) error {
	return ping(ctx, s.client, PipelinePool, func(*redis.Options) {})
}
