package send

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// A Command describes one script call and is immutable. Client hooks may modify
// the redis.Cmder that they see, so each send builds a new one.
type Command struct {
	Script     any // the hash, or the source if BySource is set
	Keys, Args []any
	Options
	BySource bool
	Retry    Retry

	noRetry bool // go-redis must not resend it, even if it is Repeatable
}

// Retry is who repeats a Command that has failed without a reply. Whatever its value, the command
// is sent again if its connection was dead and another one works.
type Retry uint8

const (
	Once       Retry = iota // the caller
	Tracked                 // this package, up to the client's MaxRetries; see Call.Repeated
	Repeatable              // also go-redis, which does not report that
)

// A Lane decides which commands wait if not all can be sent. The first three are called ordinary.
// They take turns, so that none waits for the backlog of another.
type Lane int8

const (
	NewCall         Lane = iota
	Waiter               // its ID has a place, and may have the lock, which nobody can use meanwhile
	RepeatedRelease      // it probably has nothing to do, but may free a lock
	Urgent               // a holder's command, which is sent even if the server is behind
	renewal              // from SendAsync; first, so that no number of other commands costs a lease
)

// Options control how a Command is sent. The zero value sends just the command.
type Options struct {
	// MultiKey, if not nil, lets the command be merged with others of its batch.
	MultiKey *MultiKey

	// ReplicaWait, if not nil, sends WAIT after the command.
	ReplicaWait *ReplicaWait

	Lane Lane

	// Bulk asks even a Client to batch the command, because there are many like it.
	Bulk bool

	// Hurried says that the caller would rather have a read-only server's last error than wait for
	// the next trial. See pause.go.
	Hurried bool

	// OverdueAfter, if not 0, shortens the time after which a reply is overdue. See stale.go.
	OverdueAfter time.Duration

	// Deadline, if not zero, is when a reply stops being useful. See pace.go.
	Deadline time.Time

	// Sent, if not nil, is shared by the commands of one ballot, and counts those that were sent.
	// Servers that are behind must get the same ballots, or few would have a majority.
	Sent *atomic.Int32

	// Call, if not nil, follows the command.
	Call *Call
}

// A Result is the outcome of a Command. Reply is nil if Err is set.
type Result struct {
	Reply any
	Err   error

	wait *redis.IntCmd // the WAIT that followed the command, if any
}

// isMissing reports whether r is the zero Result, which stands for a command that has yet to run.
func (r Result) isMissing() bool { return r.Reply == nil && r.Err == nil }

// FirstKey is the index of the first key in the arguments of EVAL or EVALSHA.
const FirstKey = 3

// key returns the first key of c, which determines the slot, or "" if it has none.
func (c *Command) key() (key string) {
	if len(c.Keys) > 0 {
		key, _ = c.Keys[0].(string)
	}
	return key
}

// checksKeys reports whether the script takes the expected keys as its last argument,
// as all scripts for a lock do (see lock.lua). One with fewer keys grants nothing.
func (c *Command) checksKeys() bool { return len(c.Keys) > 1 }

// build returns a new go-redis command that shares no slice with c.
func (c *Command) build(ctx context.Context, n naming) *scriptCmd {
	cmd := &scriptCmd{noRetry: c.Retry != Repeatable || c.noRetry}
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
