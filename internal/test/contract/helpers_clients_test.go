package contract_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// failFast disables go-redis's command and dial retries.
func failFast(o *redis.Options) { o.MaxRetries, o.DialerRetries = -1, 1 }

// retryAtOnce disables go-redis's random backoff between retries.
func retryAtOnce(o *redis.Options) { o.MinRetryBackoff, o.MaxRetryBackoff = -1, -1 }

// cacheScripts loads the lock and unlock scripts, so each call takes one request.
func cacheScripts(t *testing.T, s *redistest.Server) {
	t.Helper()
	locktest.LockOnce(t, locktest.NewMutex(s, locktest.LongTTL))
}

// refuseDials returns a hook that makes new connections fail for the next d.
func refuseDials(d time.Duration) redistest.Hook {
	until := time.Now().Add(d)
	return redistest.Hook{Dial: func(next redis.DialHook) redis.DialHook {
		return func(ctx context.Context, network, addr string) (net.Conn, error) {
			if time.Now().Before(until) {
				return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
			}
			return next(ctx, network, addr)
		}
	}}
}

// wrap hides the type of client.
func wrap(client redis.UniversalClient) redistest.Wrapper {
	return redistest.Wrapper{UniversalClient: client}
}

// learnPrefix makes a client learn its prefix and its database now, not with its first lock.
func learnPrefix(t *testing.T, client redis.UniversalClient) {
	t.Helper()
	if _, err := warlock.Inspect(t.Context(), client, locktest.Key); err != nil {
		t.Fatal(err)
	}
}

// countDials returns a hook that counts the dials of a client.
func countDials(n *atomic.Int64) redistest.Hook {
	return redistest.Hook{Dial: func(next redis.DialHook) redis.DialHook {
		return func(ctx context.Context, network, addr string) (net.Conn, error) {
			n.Add(1)
			return next(ctx, network, addr)
		}
	}}
}

// around returns a hook that passes each command and pipeline to f.
func around(f func(send func() error) error) redistest.Hook {
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			return f(func() error { return next(ctx, cmd) })
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			return f(func() error { return next(ctx, cmds) })
		},
	}
}

// isFailure reports whether err says that Redis did not reply.
func isFailure(err error) bool { return err != nil && !errors.As(err, new(redis.Error)) }

// countErrors returns a hook that counts the commands and pipelines that get no reply.
func countErrors(n *atomic.Int64) redistest.Hook {
	return around(func(send func() error) error {
		err := send()
		if isFailure(err) {
			n.Add(1)
		}
		return err
	})
}

type serverError string

func (e serverError) Error() string { return string(e) }
func (serverError) RedisError()     {}

// keepSubscribed keeps client subscribed until the test ends, by waiting for another lock.
func keepSubscribed(t *testing.T, s *redistest.Server, client *redis.Client) {
	t.Helper()
	const key = "invoice:7"
	holder := warlock.NewMutex(s.Client(), key, locktest.LongTTL)
	locktest.Lock(t, holder)
	ctx, cancel := context.WithCancel(t.Context())
	done := locktest.Go(func() error {
		return warlock.NewMutex(client, key, locktest.LongTTL).LockContext(ctx)
	})
	t.Cleanup(func() {
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		holder.Unlock()
	})
	s.WaitIdle()
}

// A scriptPause delays one of a client's scripts on locktest.Key, or its reply.
type scriptPause struct {
	armed           atomic.Bool   // delay the next script
	before          atomic.Bool   // delay the request, as a proxy might, not the reply
	reached, resume chan struct{} // closed by the hook on arrival, and by the test to resume
}

func newScriptPause(client *redis.Client) *scriptPause {
	c := &scriptPause{reached: make(chan struct{}), resume: make(chan struct{})}
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			ours := redistest.LockArgs(cmd) != nil && cmd.Args()[3] == locktest.Key
			if !ours || !c.armed.CompareAndSwap(true, false) {
				return next(ctx, cmd)
			}
			halt := func() { close(c.reached); <-c.resume }
			if c.before.Load() {
				halt()
				return next(context.WithoutCancel(ctx), cmd)
			}
			defer halt()
			return next(ctx, cmd)
		},
	})
	return c
}

// publishGrant publishes a notification for id, as the scripts do.
func publishGrant(s *redistest.Server, id string, round, token int) {
	subscriber := id[:len("b4b7ff0a-9c5b-4e55-8a3f-0d6f3a1c9e77")]
	s.Do("PUBLISH", "warlock:mailbox:"+subscriber,
		fmt.Sprintf("%s %d %d %s", id, round, token, locktest.Key))
}

// dialing returns a hook that replaces the client's dialer.
func dialing(dial redistest.DialFunc) redistest.Hook {
	return redistest.Hook{Dial: func(redis.DialHook) redis.DialHook { return dial }}
}

func isRelease(cmd redis.Cmder) bool {
	n := len(redistest.LockArgs(cmd))
	return n == 1 || n == 2
}
