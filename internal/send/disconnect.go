package send

import (
	"context"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/driver"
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
func (d *disconnects) anySince(server driver.Server, t time.Time) bool {
	pools := server.Pools()
	if n := pools.Main.Discarded + pools.Pipeline.Discarded; n != d.discarded {
		d.discarded = n
		d.noticedAt = time.Now()
	}
	return !d.noticedAt.Before(t)
}

// reconnect prepares the client for the next flight, if f has failed with results.
func (f *flight) reconnect(ctx context.Context, results []driver.Result) outcome {
	err := f.client().batchError(results)
	if err == nil {
		return outcome{results: results}
	}
	if driver.IsSilence(err) || driver.IsWrongServer(err) {
		f.client().ReloadSlots()
	}
	if !driver.IsConnFailure(err) || !f.onConnFailure(err) {
		if f.mayRetry(f.requests[0], f.retries, err) {
			time.Sleep(min(backoff.Min<<f.retries, backoff.Max))
		}
		return outcome{results: results}
	}
	server := f.queue.node.server
	// The client may have used the other pool, as an AutoPipeliner does.
	ok := f.resends == 0 || server.Drain(ctx, f.pool.Other()) == nil
	return outcome{results: results, reconnected: ok && server.Drain(ctx, f.pool) == nil}
}

// batchError returns the error that stands for results. That is the first one, unless a single
// server's connection has failed later: the first may then be from a repeat after READONLY. A
// cluster has no such repeats, and its good replies must not wait for a drain.
func (c *Client) batchError(results []driver.Result) error {
	failed := slices.IndexFunc(results, func(r driver.Result) bool { return driver.IsConnFailure(r.Err) })
	if failed < 0 || c.Describe().Kind != driver.Single {
		return results[0].Err
	}
	return results[failed].Err
}

// onConnFailure records that f has failed with err, and reports whether to drain the pool.
func (f *flight) onConnFailure(err error) (drain bool) {
	n := f.queue.node
	n.client.mu.Lock()
	defer n.client.mu.Unlock()
	if f.lost || n.server == nil || !n.disconnects.anySince(n.server, f.sent) {
		return false
	}
	if f.resends == maxResends {
		n.disconnects.pausedAt = time.Now()
	}
	if driver.IsDisconnect(err) && time.Since(n.disconnects.pausedAt).Abs() >= resendPause {
		return true
	}
	n.suspectLocked(f)
	return false
}
