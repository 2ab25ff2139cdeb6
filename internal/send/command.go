package send

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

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

	noRetry  bool       // go-redis must not resend it, even if it is Repeatable
	requests []*request // the batched requests that this command carries, if any
}

// Retry is whether a Command may be resent without the caller's knowledge.
type Retry bool

const (
	Repeatable Retry = true
	Once       Retry = false // the caller must know if an attempt went unanswered
)

// Options control how a Command is sent. The zero value sends just the command.
type Options struct {
	// MultiKey, if not nil, lets a Pipeline merge the command with others.
	MultiKey *MultiKey

	// ReplicaWait, if not nil, sends WAIT after the command.
	ReplicaWait *ReplicaWait

	// Urgent lets the command of a holder overtake others that wait for a batch.
	Urgent bool

	// Bulk asks even a Client to batch the command, because there are many like it.
	Bulk bool

	// Hurried says that the caller would rather have a read-only server's last error than wait for
	// the next trial. See pause.go.
	Hurried bool

	// OverdueAfter, if not 0, shortens the time after which a reply is overdue. See watch.go.
	OverdueAfter time.Duration

	// Useful, if not 0, is how long a reply is of use to a caller whose context has no deadline.
	// The Sender may stop waiting then, if that saves it work.
	Useful time.Duration
}

// A Result is the outcome of a Command. Reply is nil if Err is set.
type Result struct {
	Reply any
	Err   error

	// First is set if the command has failed only because a copy of it may still run. It is the
	// result that the command would otherwise have. It must not be part of Err, which other
	// commands may get too.
	First *Result

	wait *redis.IntCmd // the WAIT that followed the command, if any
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

// unwanted reports whether the context of a batched request in c has ended.
func (c Command) unwanted() bool {
	ended := func(r *request) bool { return r.ctx.Err() != nil }
	return slices.ContainsFunc(c.requests, ended)
}

// checksKeys reports whether the script takes the expected keys as its last argument,
// as all scripts for a lock do (see lock.lua). One with fewer keys grants nothing.
func (c *Command) checksKeys() bool { return len(c.Keys) > 1 }

// build returns a new go-redis command that shares no slice with c.
func (c *Command) build(ctx context.Context, n naming) *scriptCmd {
	cmd := &scriptCmd{noRetry: c.Retry == Once || c.noRetry}
	args := slices.Grow(cmd.space[:0], FirstKey+len(c.Keys)+len(c.Args)+1)
	args = append(args, "evalsha", c.Script, len(c.Keys))
	if c.BySource {
		args[0] = "eval"
	}
	args = append(append(args, c.Keys...), c.Args...)
	if c.checksKeys() {
		args = append(args, c.expectedKeys(n))
	}
	cmd.Cmd = redis.NewCmd(ctx, args...)
	if len(c.Keys) > 0 {
		cmd.SetFirstKeyPos(FirstKey)
	}
	return cmd
}

// expectedKeys returns the keys as the server must see them, joined together. Without
// hooks it returns their total length, which is cheaper to send and to check.
func (c *Command) expectedKeys(n naming) any {
	length := 0
	joined := make([]byte, 0, 512)
	for _, key := range c.Keys {
		length += len(key.(string))
		if n.hooked {
			joined = append(append(joined, n.prefix...), key.(string)...)
		}
	}
	if !n.hooked {
		return length
	}
	return string(joined)
}

// A scriptCmd is a Command in go-redis form. Only a wrapper type can disable
// go-redis's retries. Repeatable commands are wrapped too, because otherwise a
// hook that matches *redis.Cmd would rewrite the keys of only some commands.
type scriptCmd struct {
	*redis.Cmd
	noRetry bool
	space   [13]any // saves an allocation for the arguments of a free lock
}

func (c *scriptCmd) NoRetry() bool { return c.noRetry }

func (c *scriptCmd) Clone() redis.Cmder {
	return &scriptCmd{Cmd: c.Cmd.Clone().(*redis.Cmd), noRetry: c.noRetry}
}

// errHidden is the error of a command that has no reply, which no script of ours produces.
var errHidden = errors.New("a client hook returned nil instead of the command's error")

// resultOf returns the outcome of cmd. callErr is from the call that sent it. Unless
// that is a panic, cmd's own result is preferred: callErr may belong to another
// command of a pipeline, and includes the client's routing details.
func resultOf(cmd *scriptCmd, callErr error) Result {
	reply, err := cmd.Result()
	switch {
	case IsPanic(callErr):
		return Result{Err: callErr}
	case err != nil || reply == nil:
		return Result{Err: cmp.Or(err, callErr, errHidden)}
	}
	return Result{Reply: reply}
}

// NeedsSource reports whether err may mean that the server lacks the script. A hook
// may have hidden the error, or kept only its text.
func NeedsSource(err error) bool {
	return err != nil && (err == errHidden || strings.Contains(err.Error(), "NOSCRIPT"))
}
