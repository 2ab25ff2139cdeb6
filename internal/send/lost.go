package send

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// An idle timeout or a maintenance closes many pooled connections at once. Under TLS, go-redis
// learns that only from the command that fails on each, and a lease has too few attempts for that.
//
// A call is lost if it has no reply, and go-redis has discarded a connection meanwhile. The error
// does not matter, since it depends on the transport and on hooks. Unless the call has timed out,
// which a slow Redis explains too, its watch drains the pool and sends it again.

const (
	// maxResends bounds how often a lost call is sent again. Once is usually enough, but another
	// call may take the connection that drain has found.
	maxResends = 3

	// If all of them are lost, new connections fail too. Nothing is then resent for resendPause.
	resendPause = time.Second
)

// A lossRecord is what a server's calls know about its lost connections. The zero value is empty.
type lossRecord struct {
	mu        sync.Mutex // guards the fields below
	discarded uint32     // connections, when a call last failed
	noticedAt time.Time  // when a call found that count changed
	pausedAt  time.Time  // see resendPause
}

// isLost reports whether a call to server that began at sent, and has ended with err, is lost.
// Only calls that fail count the connections. So the first may be taken for lost because of an
// older one, which costs a request.
func (r *lossRecord) isLost(server *redis.Client, sent time.Time, err error) bool {
	if !isSilence(err) || IsNotSent(err) || errors.Is(err, context.Canceled) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	single, pipelined := pools(server)
	if n := single.StaleConns + pipelined.StaleConns; n != r.discarded {
		r.discarded = n
		r.noticedAt = time.Now()
	}
	return !r.noticedAt.Before(sent)
}

// mayResend reports whether to send a lost call again that has had this many resends.
func (r *lossRecord) mayResend(resends int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if resends == maxResends {
		r.pausedAt = time.Now()
	}
	return time.Since(r.pausedAt).Abs() >= resendPause
}

// isDisconnect reports whether a command has failed without a reply, and not because the client
// has stopped waiting for one.
func isDisconnect(err error) bool {
	return isSilence(err) && !IsNotSent(err) && !errors.Is(err, redis.ErrClosed) &&
		!errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, context.DeadlineExceeded)
}

// drain uses up the closed connections that the next commands for a pool of server would get. It
// sends one PING at a time, until one is answered or no connection is idle. Unlike repeating the
// script, that shows no errors to hooks. Unlike a sweep, it borrows one healthy connection at most.
func drain(server *redis.Client, pool poolKind) {
	c, err := cloneForPings(server, server.Options().ReadTimeout, nil)
	if err != nil {
		return
	}
	for range idleConns(server, pool) { // MinIdleConns may keep adding more
		if !isDisconnect(ping(c, pool)) || idleConns(server, pool) == 0 {
			return
		}
	}
}
