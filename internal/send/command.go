package send

import (
	"context"

	"github.com/redis/go-redis/v9"
)

// A Command describes one run of a script. It is never changed. Hooks of the
// client may change the redis.Cmder that they see, so each send builds a new one.
type Command struct {
	Script     any // the hash, or the source if BySource is set
	BySource   bool
	Keys, Args []any
	Retry      Retry
	Options
}

// Retry says whether a Command may be sent again without its caller's knowledge.
type Retry bool

const (
	Repeatable Retry = true
	Once       Retry = false // it matters whether an unanswered attempt was carried out
)

// A Options says how a command may be sent, and what else is to be sent with it. The zero
// Way is by itself.
type Options struct {
	// MultiKeyOp lets a Sender that sends commands together serve the command by a Joint. nil:
	// it may not.
	MultiKeyOp *MultiKeyOp

	// ReplicaWait has the server say how many replicas have what the command wrote. nil: it
	// is not asked.
	ReplicaWait *ReplicaWait
}

// A Result is the outcome of a Command. Reply is nil if Err is not.
type Result struct {
	Reply any
	Err   error
}

// FirstKey is the index of the first key among the words of a command.
const FirstKey = 3

// key returns the first key of c, which decides the slot, or "" if c has none.
func (c *Command) key() (key string) {
	if len(c.Keys) > 0 {
		key, _ = c.Keys[0].(string)
	}
	return key
}

// build returns a new command of go-redis, which shares no slice with c.
func (c *Command) build(ctx context.Context) script {
	var cmd *redis.Cmd
	if c.BySource {
		cmd = command(ctx, "eval", c)
	} else {
		cmd = command(ctx, "evalsha", c)
	}
	if c.Retry == Once {
		return once{cmd}
	}
	return repeatable{cmd}
}

func command(ctx context.Context, name any, c *Command) *redis.Cmd {
	words := make([]any, 0, FirstKey+len(c.Keys)+len(c.Args))
	words = append(words, name, c.Script, len(c.Keys))
	words = append(append(words, c.Keys...), c.Args...)
	cmd := redis.NewCmd(ctx, words...)
	if len(c.Keys) > 0 {
		cmd.SetFirstKeyPos(FirstKey)
	}
	return cmd
}

// A script is a Command as go-redis takes it. Only a wrapper can stop go-redis
// from retrying. The other commands are wrapped too, or a hook that looks for a
// *redis.Cmd would rewrite the keys of some commands and not of others.
type script interface {
	redis.Cmder
	Result() (any, error)
}

type repeatable struct{ *redis.Cmd }

func (c repeatable) Clone() redis.Cmder { return repeatable{c.Cmd.Clone().(*redis.Cmd)} }

type once struct{ *redis.Cmd }

func (c once) NoRetry() bool      { return true }
func (c once) Clone() redis.Cmder { return once{c.Cmd.Clone().(*redis.Cmd)} }

// resultOf returns the outcome of cmd. failed is an error of the call that sent
// cmd and takes precedence, or nil.
func resultOf(cmd script, failed error) Result {
	if failed != nil {
		return Result{Err: failed}
	}
	reply, err := cmd.Result()
	if err != nil {
		return Result{Err: err}
	}
	return Result{Reply: reply}
}
