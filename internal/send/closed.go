package send

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

// closedTimeout bounds the wait in Closed for a dialer that ignores its context.
const closedTimeout = 100 * time.Millisecond

// Closed reports whether the client is closed. go-redis has no method for this, and a command
// that fails on purpose could trip a circuit breaker. So Closed looks for a connection to the
// server of key, and only if there is none it starts a dial that is already canceled.
func (d *direct) Closed(key string) bool {
	if d.HasConnection(key) {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), closedTimeout)
	defer cancel()
	_, err := Wait(ctx, func() error { return Guard(d.dialCanceled) })
	return errors.Is(err, redis.ErrClosed)
}

// HasConnection reports whether a pool has a connection to the server of key. It does not block.
func (d *direct) HasConnection(key string) bool {
	server := d.serverOf(key)
	if server == nil {
		return false
	}
	single, pipelined := pools(server)
	return single.TotalConns+pipelined.TotalConns > 0
}

// dialCanceled returns redis.ErrClosed if the client is closed, and otherwise some other error.
func (d *direct) dialCanceled() error {
	if d.single != nil {
		return dialOnce(canceledCtx, d.single)
	}
	client := Underlying(d.client).(redis.UniversalClient)
	sub := client.Subscribe(canceledCtx) // no channels, so it does not connect
	defer sub.Close()
	_, err := sub.ReceiveTimeout(canceledCtx, closedTimeout)
	return err
}
