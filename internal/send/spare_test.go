package send_test

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// While a program has all connections of its client, each request of a lock goes by
// a pipeline. Otherwise it goes by itself.
func TestRequestsBesideAProgramThatHasAllConnections(t *testing.T) {
	for name, sender := range map[string]func(redis.UniversalClient) send.Sender{
		"direct":   send.Direct,
		"together": func(client redis.UniversalClient) send.Sender { return send.NewPipeline(client) },
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client(func(o *redis.Options) { o.PoolSize = 1 })
				l, err := protocol.NewWithSender(sender(client), "lock")
				if err != nil {
					t.Fatal(err)
				}
				var alone, piped int
				hook := redistest.Before(func(redis.Cmder) { alone++ })
				hook.Pipeline = func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
					if redistest.IsScript(cmds[0]) { // and not of a connection that begins
						piped++
					}
					return next(ctx, cmds)
				}
				client.AddHook(hook)
				requests := requestsOfALease(t, l)
				requests() // loads the scripts
				if alone, piped = 0, 0; !requests() || alone < 4 {
					t.Errorf("%d requests went by themselves, and %d by pipelines", alone, piped)
				}
				program := client.Conn()
				if err := program.Ping(t.Context()).Err(); err != nil { // takes the connection
					t.Fatal(err)
				}
				if alone, piped = 0, 0; !requests() || alone != 0 || piped != 5 {
					t.Errorf("%d requests waited for a connection, and %d went by pipelines", alone, piped)
				}
				if err := program.Close(); err != nil {
					t.Fatal(err)
				}
			})
		})
	}
}

// requestsOfALease returns a function that makes each request of a lease, from its
// grant to its release. It reports whether all were answered with yes.
func requestsOfALease(t *testing.T, l *protocol.Lock) func() bool {
	return func() bool {
		t.Helper()
		renewal := protocol.Renewal{ID: holder, TTL: anHour}
		later := make(chan error, 1)
		ok := true
		for i, request := range []func() error{
			func() error { _, err := l.Acquire(t.Context(), protocol.Request{ID: holder, TTL: anHour}); return err },
			func() error { _, err := l.Renew(t.Context(), renewal); return err },
			func() error {
				l.RenewAsync(t.Context(), renewal, func(_ bool, err error) { later <- err })
				return <-later
			},
			func() error { return l.ReportInUse(t.Context(), holder, anHour) },
			func() error { return l.NewRelease(holder, 0).Try(context.Background()) },
		} {
			if err := request(); err != nil {
				t.Errorf("request %d: %v", i, err)
				ok = false
			}
		}
		return ok
	}
}
