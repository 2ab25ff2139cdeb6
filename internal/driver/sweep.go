package driver

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/guard"
)

// This file has the commands that find silent connections. Package send says when.

const (
	// checkTimeout bounds the wait for a new connection. A pause should end before it does.
	checkTimeout = 10 * time.Second

	// SettleTime is how long goroutines that are ready get to run.
	SettleTime = 10 * time.Millisecond
)

// AskNewConnection connects to s, and returns how long an echo of key then takes. A PING would
// not do, because it is answered by a proxy, and by a server that has paused only its writes.
//
// Only a PubSub dials while there are idle connections, and only its OnConnect can send a script.
func (a *adapter) AskNewConnection(s Server, key string) (roundTrip time.Duration, err error) {
	server := clientOf(s)
	ask := func(ctx context.Context, conn *redis.Conn) error {
		if err := onConnect(ctx, server, conn); err != nil {
			return err
		}
		sent := time.Now()
		c := echo(a.keyOnServer(key))
		if err := conn.Process(ctx, c.build(ctx, naming{})); IsUnanswered(err) {
			return err
		}
		roundTrip = time.Since(sent)
		return errHangUp
	}
	c, err := cloneForCheck(server, checkTimeout, func(o *redis.Options) { o.OnConnect = ask })
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	err = guard.Call(func() error { return connectOnce(ctx, c) })
	if !errors.Is(err, errHangUp) {
		return 0, cmp.Or(err, errNotAsked)
	}
	return roundTrip, nil
}

var errNotAsked = errors.New("a new connection has skipped OnConnect")

// onConnect calls the program's OnConnect, if server has one.
func onConnect(ctx context.Context, server *redis.Client, conn *redis.Conn) error {
	prepare := server.Options().OnConnect
	if prepare == nil {
		return nil
	}
	// go-redis closes the connection after an error, but not after a panic.
	return guard.Call(func() error { return prepare(ctx, conn) })
}

// cloneForCheck returns a clone of server whose commands get one attempt with the given timeout,
// and do not count for the program's Limiter.
func cloneForCheck(
	server *redis.Client, timeout time.Duration, change func(*redis.Options),
) (*redis.Client, error) {
	return clone(server, func(o *redis.Options) {
		o.ReadTimeout = timeout
		o.WriteTimeout = timeout
		o.MaxRetries = 0
		o.Limiter = nil
		change(o)
	})
}

// Sweep starts a PING on each idle connection to s. go-redis closes those that do not answer
// within timeout. It passes count each change in the number of PINGs in the pool for pipelines.
// It returns when the PINGs have had time to take their connections.
func (s poolOwner) Sweep(timeout time.Duration, count func(int)) {
	server := s.client
	change := func(o *redis.Options) {
		o.ReadTimeout, o.WriteTimeout = timeout, timeout
		o.Limiter = keepHealthy{}
	}
	single, pipelined := pools(server)
	for range single.IdleConns {
		go ping(context.Background(), server, MainPool, change)
	}
	count(int(pipelined.IdleConns))
	for range pipelined.IdleConns {
		go func() {
			defer count(-1)
			_ = ping(context.Background(), server, PipelinePool, change) // go-redis acts on the error
		}()
	}
	time.Sleep(2 * SettleTime)
}

// keepHealthy is a redis.Limiter that keeps a connection out of its pool for a moment after a
// reply, so that no second PING gets it. Client.Conn would do that too, but it evicts the
// connection's entries from the program's client-side cache.
type keepHealthy struct{}

func (keepHealthy) Allow() error { return nil }

func (keepHealthy) ReportResult(err error) {
	if !IsUnanswered(err) {
		time.Sleep(SettleTime)
	}
}
