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
	dialFor = 30 * time.Millisecond

	// dialEvery is for how long the outcome of a dial stands. Thousands of locks
	// may ask at once, and the server may be slow because it has too much to do.
	dialEvery = time.Second
)

var (
	errNoConnection = errors.New("no connection in " + dialFor.String())
	errNoTLS        = errors.New(
		"no TLS connection in " + dialFor.String() + ": does the server support TLS?")
)

// Unreachable returns why no connection to the server of key can be made, or
// nil. go-redis says that only when it has dialled several times. Unreachable
// dials once, for a moment. All callers with one client share that dial.
func Unreachable(client redis.UniversalClient, key string) error {
	d := directOf(client)
	server := d.serverOf(key)
	if server == nil {
		return nil
	}
	return d.dials.outcome(server)
}

// Dials are the last dials of Unreachable, one for each server of a client.
type dials struct {
	mu   sync.Mutex // guards last, and each dial
	last map[*redis.Client]*dial
}

type dial struct {
	over  <-chan struct{} // closed at its end, or after dialFor; nil: it has ended
	ended time.Time       // zero: it is under way
	err   error           // of a dial under way: that it takes too long
}

// outcome returns the error of a recent dial, or else of a new one.
func (d *dials) outcome(server *redis.Client) error {
	x, over := d.recent(server)
	if over != nil {
		<-over
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return x.err
}

// recent returns a recent dial or a new one, and its channel over.
func (d *dials) recent(server *redis.Client) (*dial, <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.last, func(_ *redis.Client, x *dial) bool {
		return x.over == nil && time.Since(x.ended) >= dialEvery
	})
	if d.last[server] == nil {
		d.last[server] = d.begin(server.Options())
	}
	return d.last[server], d.last[server].over
}

// begin dials in the background. A Dialer of the user's that panics says nothing.
func (d *dials) begin(o *redis.Options) *dial {
	deadline := time.Now().Add(dialFor) // a socket may notice it before ctx does
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	x := &dial{over: ctx.Done(), err: errNoConnection}
	if o.TLSConfig != nil {
		x.err = errNoTLS
	}
	go Call(func() error {
		return Guard(func() error {
			conn, err := o.Dialer(ctx, o.Network, o.Addr)
			if err == nil {
				_ = conn.Close()
			}
			return err
		})
	}, func(err error) {
		defer cancel()
		if IsHookFailure(err) {
			err = nil
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		if x.over, x.ended = nil, time.Now(); x.ended.Before(deadline) {
			x.err = err
		}
	})
	return x
}
