package driver

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
)

// A Limiter or a hook may refuse a command, with an error of its own. Releasing its ID would only
// keep a rate limit reached.
//
// But a hook may also return its own error for a command that it has passed on, or is about to, and
// taking that for a refusal would leave a lock held for a TTL. So a command counts as refused only
// if the call was brief, nobody has asked the server's pools for a connection meanwhile, and none
// was discarded. Otherwise it stays unanswered, which only costs requests.

// maxRefusalTime is less than the timeout of any hook that gives up on a command.
const maxRefusalTime = 10 * time.Millisecond

// A refusedError is the error with which a Limiter or a hook has kept a command from being sent.
type refusedError struct{ error }

func (e refusedError) Unwrap() error { return e.error }

// IsRefused reports whether a Limiter or a hook has kept a command, and any copy, from being sent.
func IsRefused(err error) bool {
	_, ok := errors.AsType[refusedError](err)
	return ok
}

// WithoutRefusal returns err in a form for which IsRefused reports false.
func WithoutRefusal(err error) error {
	if refused, ok := errors.AsType[refusedError](err); ok {
		return refused.error
	}
	return err
}

// A poolUse is what changes when a command uses a pool of a server.
type poolUse struct {
	server                    *redis.Client // nil if it is unknown
	taken, awaited, discarded uint32        // counts of connections
	at                        time.Time
}

// showsRefusal reports whether a call that has failed between before and u has sent nothing.
func (u poolUse) showsRefusal(before poolUse) bool {
	isBrief := u.at.Sub(before.at) < maxRefusalTime
	before.at = u.at
	return u.server != nil && u == before && isBrief
}

// poolUseOf returns the poolUse of key's server. It does not block.
func (a *adapter) poolUseOf(key string) poolUse {
	server := a.serverOf(key)
	if server == nil || !a.mayRefuse(server) {
		return poolUse{}
	}
	use := poolUse{server: server, at: time.Now()}
	single := server.PoolStats()
	for _, pool := range [...]*redis.PoolStats{single, (*redis.PoolStats)(single.PipelineStats)} {
		if pool != nil {
			use.taken += pool.Hits + pool.Misses
			use.awaited += pool.PendingRequests
			use.discarded += pool.StaleConns
		}
	}
	return use
}

// mayRefuse reports whether a is known to have a Limiter or a hook. Other clients are spared the
// allocations of PoolStats. A hook that was added after the first lock shows by its first error.
func (a *adapter) mayRefuse(server *redis.Client) bool {
	n := a.naming.Load()
	return n == nil || n.hooked || server.Options().Limiter != nil || a.hadOwnError.Load()
}

// markRefused marks the results of cmds if they were refused. before is from before they were
// passed to the client.
func (a *adapter) markRefused(key string, before poolUse, cmds []redis.Cmder, results []Result) {
	for i, r := range results {
		if !mayBeRefusal(r.Err) || cmds[i].(*scriptCmd).Val() != nil {
			return
		}
	}
	a.hadOwnError.Store(true)
	if !a.poolUseOf(key).showsRefusal(before) {
		return
	}
	for i, r := range results {
		results[i].Err = refusedError{r.Err}
	}
}

// knownErrors keep their meaning even if a Limiter or a hook returns them.
var knownErrors = []error{
	io.EOF, io.ErrUnexpectedEOF, context.Canceled, errHidden,
	redis.ErrClosed, redis.ErrPoolTimeout, redis.ErrPoolExhausted,
}

// mayBeRefusal reports whether err is neither a reply nor a known way of getting none.
func mayBeRefusal(err error) bool {
	_, isReply := errors.AsType[redis.Error](err)
	_, isNetwork := errors.AsType[net.Error](err) // or a timeout
	return IsSilence(err) && !isReply && !isNetwork &&
		!slices.ContainsFunc(knownErrors, func(known error) bool { return errors.Is(err, known) })
}
