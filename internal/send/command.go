package send

import (
	"context"

	"github.com/redis/go-redis/v9"
)

// A Command describes one script call and is immutable. Client hooks may modify
// the redis.Cmder that they see, so each send builds a new one.
type Command struct {
	Script     any // the hash, or the source if BySource is set
	BySource   bool
	Keys, Args []any
	Retry      Retry
	Options
}

// Retry is whether a Command may be resent without the caller's knowledge.
type Retry bool

const (
	Repeatable Retry = true
	Once       Retry = false // the caller must know if an attempt went unanswered
)

// Options control how a Command is sent. The zero value sends just the command.
type Options struct {
	// MultiKeyOp, if not nil, lets a Pipeline merge the command into a MultiKey.
	MultiKeyOp *MultiKeyOp

	// ReplicaWait, if not nil, sends WAIT after the command.
	ReplicaWait *ReplicaWait
}

// A Result is the outcome of a Command. Reply is nil if Err is set.
type Result struct {
	Reply any
	Err   error
}

// FirstKey is the index of the first key in the arguments of EVAL or EVALSHA.
const FirstKey = 3

// key returns the first key of c, which determines the slot, or "" if it has none.
func (c *Command) key() (key string) {
	if len(c.Keys) > 0 {
		key, _ = c.Keys[0].(string)
	}
	return key
}

// build returns a new go-redis command that shares no slice with c.
func (c *Command) build(ctx context.Context) scriptCmd {
	var cmd *redis.Cmd
	if c.BySource {
		cmd = newCmd(ctx, "eval", c)
	} else {
		cmd = newCmd(ctx, "evalsha", c)
	}
	if c.Retry == Once {
		return once{cmd}
	}
	return repeatable{cmd}
}

func newCmd(ctx context.Context, name any, c *Command) *redis.Cmd {
	args := make([]any, 0, FirstKey+len(c.Keys)+len(c.Args))
	args = append(args, name, c.Script, len(c.Keys))
	args = append(append(args, c.Keys...), c.Args...)
	cmd := redis.NewCmd(ctx, args...)
	if len(c.Keys) > 0 {
		cmd.SetFirstKeyPos(FirstKey)
	}
	return cmd
}

// A scriptCmd is a Command in go-redis form. Only a wrapper type can disable
// go-redis's retries. Repeatable commands are wrapped too, because otherwise a
// hook that matches *redis.Cmd would rewrite the keys of only some commands.
type scriptCmd interface {
	redis.Cmder
	Result() (any, error)
}

type repeatable struct{ *redis.Cmd }

func (c repeatable) Clone() redis.Cmder { return repeatable{c.Cmd.Clone().(*redis.Cmd)} }

type once struct{ *redis.Cmd }

func (c once) NoRetry() bool      { return true }
func (c once) Clone() redis.Cmder { return once{c.Cmd.Clone().(*redis.Cmd)} }

// resultOf returns the outcome of cmd. A non-nil callErr, from the call that
// sent cmd, takes precedence.
func resultOf(cmd scriptCmd, callErr error) Result {
	if callErr != nil {
		return Result{Err: callErr}
	}
	reply, err := cmd.Result()
	if err != nil {
		return Result{Err: err}
	}
	return Result{Reply: reply}
}
