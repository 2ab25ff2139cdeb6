package send

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	dialTimeout = 30 * time.Millisecond

	// dialCacheTTL is how long a dial's result is reused. Thousands of locks
	// may check at once, and the server may be slow because it is overloaded.
	dialCacheTTL = time.Second
)

var (
	errHangUp       = errors.New("connected") // see dialOnce
	errNoConnection = errors.New("no connection in " + dialTimeout.String())
	errNoTLS        = errors.New(
		"no TLS connection in " + dialTimeout.String() + ": does the server support TLS?")
)

// Unreachable returns the reason why the server for key cannot be reached, or
// nil. go-redis reports that only after several dials; Unreachable dials once,
// with a short timeout. All callers with the same client share that dial.
func Unreachable(client redis.UniversalClient, key string) error {
	d := directOf(client)
	server := d.serverOf(key)
	if server == nil {
		return nil
	}
	return d.dials.result(server)
}

// A dialCache holds Unreachable's latest dial to each server of a client.
type dialCache struct {
	mu   sync.Mutex // guards last and every dial in it
	last map[*redis.Client]*dial
}

type dial struct {
	done  <-chan struct{} // closed on completion or after dialTimeout; nil once finished
	ended time.Time       // zero while in progress
	err   error           // a timeout error while in progress
}

// result returns the error from a recent dial, dialing if there is none.
func (d *dialCache) result(server *redis.Client) error {
	x, done := d.recent(server)
	if done != nil {
		<-done
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return x.err
}

// recent returns a recent or new dial, and its done channel.
func (d *dialCache) recent(server *redis.Client) (*dial, <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.last, func(_ *redis.Client, x *dial) bool {
		return x.done == nil && time.Since(x.ended) >= dialCacheTTL
	})
	if d.last[server] == nil {
		d.last[server] = d.start(server)
	}
	return d.last[server], d.last[server].done
}

// start dials in the background. A panic in the user's code counts as no error.
func (d *dialCache) start(server *redis.Client) *dial {
	deadline := time.Now().Add(dialTimeout) // a socket may notice it before ctx does
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	x := &dial{done: ctx.Done(), err: errNoConnection}
	if server.Options().TLSConfig != nil {
		x.err = errNoTLS
	}
	go Finally(func() error {
		return Guard(func() error { return dialOnce(ctx, server) })
	}, func(err error) {
		defer cancel()
		if IsHookFailure(err) || errors.Is(err, errHangUp) {
			err = nil
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		if x.done, x.ended = nil, time.Now(); x.ended.Before(deadline) {
			x.err = err
		}
	})
	return x
}

// dialOnce dials server the way its client does, through any DialHook, and returns
// errHangUp if that works. Only a PubSub dials just once. Failing to provide
// credentials makes it hang up before it sends anything.
func dialOnce(ctx context.Context, server *redis.Client) error {
	sub := clone(server, func(o *redis.Options) {
		o.Limiter, o.StreamingCredentialsProvider = nil, nil
		o.CredentialsProviderContext = func(context.Context) (_, _ string, _ error) {
			return "", "", errHangUp
		}
	}).Subscribe(ctx)
	defer sub.Close()
	return sub.Ping(ctx)
}
