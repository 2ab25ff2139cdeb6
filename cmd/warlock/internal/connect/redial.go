package connect

import (
	"context"
	"errors"
	"net"
	"sync"

	"github.com/redis/go-redis/v9"
)

// With a custom dialer, as for TLS, go-redis repeats a request to a Sentinel whose dial has timed
// out. It then takes longer than a lease lasts to replace a Sentinel whose machine has died.
//
// go-redis recognizes a failed dial by its net.OpError, so redialOnce hides that. The library
// needs it, to know that a request was not sent. So dialErrors, a hook that the Sentinels' clients
// do not have, restores it.

// redialOnce hides the timeout of a dial to an address that has accepted a connection before. A
// first connection keeps its retries, because the timeout may be too short for it.
func redialOnce(dial DialFunc) DialFunc {
	var accepted sync.Map // of addresses
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err == nil {
			accepted.Store(addr, true)
			return conn, nil
		}
		_, known := accepted.Load(addr)
		if op, ok := errors.AsType[*net.OpError](err); known && ok && op.Timeout() {
			return nil, hiddenTimeout{err}
		}
		return nil, err
	}
}

// A hiddenTimeout has the text of err, but does not wrap it.
type hiddenTimeout struct{ err error }

func (e hiddenTimeout) Error() string { return e.err.Error() }
func (e hiddenTimeout) Unwrap() error { return context.DeadlineExceeded }

// A revealedTimeout is an error that contains a hiddenTimeout, and wraps the cause of that too.
type revealedTimeout struct {
	error
	cause error
}

func (e revealedTimeout) Unwrap() []error { return []error{e.cause, e.error} }

// dialErrors is a hook that undoes redialOnce.
type dialErrors struct{}

func (dialErrors) DialHook(next redis.DialHook) redis.DialHook {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := next(ctx, network, addr)
		if hidden, ok := errors.AsType[hiddenTimeout](err); ok {
			return nil, revealedTimeout{error: err, cause: hidden.err}
		}
		return conn, err
	}
}

func (dialErrors) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (dialErrors) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}
