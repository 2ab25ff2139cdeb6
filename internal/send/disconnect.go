package send

import (
	"context"
	"errors"
	"math/bits"
	"os"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/backoff"
)

// An idle timeout or a maintenance closes many pooled connections at once. Under TLS, go-redis
// learns that only from the command that fails on each, and a lease has too few attempts for that.
//
// So if a call gets no reply, and go-redis has discarded a connection meanwhile, its flight drains
// the pool, and it is resent. The error does not matter, since it depends on the transport and on
// hooks. Only a timeout is left to the poolCheck, because a slow Redis explains that too.

const (
	// maxResends bounds how often a call is sent again after a disconnect. Once is usually enough,
	// but another call may take the connection that drain has found.
	maxResends = 3

	// If all of them fail, new connections do too. Nothing is then resent for resendPause.
	resendPause = time.Second
)

// disconnects is what a node knows about its failed connections.
type disconnects struct {
	discarded uint32    // how many connections, when a flight last failed
	noticedAt time.Time // when a flight found that count changed
	pausedAt  time.Time // see resendPause
}

// anySince reports whether go-redis has discarded a connection to server since t. Only flights that
// fail count them, so the first may take an older one for its own. That costs a request.
func (d *disconnects) anySince(server *redis.Client, t time.Time) bool {
	single, pipelined := pools(server)
	if n := single.StaleConns + pipelined.StaleConns; n != d.discarded {
		d.discarded = n
		d.noticedAt = time.Now()
	}
	return !d.noticedAt.Before(t)
}

// reconnect prepares the client for the next flight, if f has failed with results.
func (f *flight) reconnect(ctx context.Context, results []Result) outcome {
	err := f.direct().batchError(results)
	if err == nil {
		return outcome{results: results}
	}
	if isSilence(err) || wrongServer(err) {
		f.direct().reloadSlots()
	}
	if !isConnFailure(err) || !f.onConnFailure(err) {
		if f.mayRetry(f.requests[0], f.retries, err) {
			time.Sleep(min(backoff.Min<<f.retries, backoff.Max))
		}
		return outcome{results: results}
	}
	server := f.queue.node.server
	// The client may have used the other pool, as an AutoPipeliner does.
	ok := f.resends == 0 || drain(ctx, server, f.pool.other()) == nil
	return outcome{results: results, reconnected: ok && drain(ctx, server, f.pool) == nil}
}

// batchError returns the error that stands for results. That is the first one, unless a single
// server's connection has failed later: the first may then be from a repeat after READONLY. A
// cluster has no such repeats, and its good replies must not wait for a drain.
func (d *direct) batchError(results []Result) error {
	failed := slices.IndexFunc(results, func(r Result) bool { return isConnFailure(r.Err) })
	if failed < 0 || d.single == nil {
		return results[0].Err
	}
	return results[failed].Err
}

// onConnFailure records that f has failed with err, and reports whether to drain the pool.
func (f *flight) onConnFailure(err error) (drain bool) {
	n := f.queue.node
	n.direct.mu.Lock()
	defer n.direct.mu.Unlock()
	if f.lost || n.server == nil || !n.disconnects.anySince(n.server, f.sent) {
		return false
	}
	if f.resends == maxResends {
		n.disconnects.pausedAt = time.Now()
	}
	if isDisconnect(err) && time.Since(n.disconnects.pausedAt).Abs() >= resendPause {
		return true
	}
	n.suspectLocked(f)
	return false
}

// isConnFailure reports whether a command's connection may be why it has had no reply.
func isConnFailure(err error) bool {
	return isSilence(err) && !isDialError(err) && !errors.Is(err, redis.ErrPoolTimeout) &&
		!errors.Is(err, context.Canceled) && !errors.Is(err, redis.ErrClosed) && !IsRefused(err)
}

// isDisconnect is like isConnFailure, but excludes timeouts.
func isDisconnect(err error) bool { return isConnFailure(err) && !isTimeout(err) }

func isTimeout(err error) bool {
	return errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded)
}

// drain uses up the closed connections that the next commands for a pool of server would get. It
// sends one PING at a time, until one is answered or no connection is idle. Unlike repeating the
// script, that shows hooks no errors, other than from the handshake of a connection that was never
// used. Unlike a sweep, it leaves the other connections to the program meanwhile.
//
// A PING takes a round trip if a proxy answers it with a reset. So drain waits only for the first,
// second, fourth, eighth connection and so on. It closes those in between, although some may work.
//
// It returns the error of a PING that has timed out or found no connection. A command would only
// take as long again to fail.
func drain(ctx context.Context, server *redis.Client, pool poolKind) error {
	for i := range idleConns(server, pool) { // MinIdleConns may keep adding more
		if bits.OnesCount32(i+1) > 1 && closeIdle(ctx, server, pool) {
			continue
		}
		if idleConns(server, pool) == 0 {
			return nil
		}
		switch err := ping(ctx, server, pool, func(*redis.Options) {}); {
		case isTimeout(err) || IsNotSent(err):
			return err
		case !isDisconnect(err):
			return nil
		}
	}
	return nil
}
